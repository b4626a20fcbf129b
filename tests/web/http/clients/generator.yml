# Otherwise the name of the cluster becomes an enum class for each operation.
literal_enums: true
# Formatting the generated code takes longer than generating it.
post_hooks: []

//! The macro [`describe!`](crate::describe!) and its helpers.

/// Declares the tables, indexes, timers and functions of the service to the host. Use it once per crate.
///
/// With a description, the host maintains indexes, checks who may call each function, refuses upgrades that would
/// misread rows, and can show the data.
///
/// ```
/// use zraft_service::{Index, Table, Timer};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Order {
///     customer: String,
///     cents: u64,
/// }
///
/// zraft_service::describe! {
///     const ORDERS: Table<u64, Order> = Table::new("orders").indexed(&[&BY_CUSTOMER]);
///     const BY_CUSTOMER: Index<String, u64, Order> = Index::on("orders.customer", &["customer"]);
///     const UNPAID: Timer<u64> = Timer::new("unpaid");
///
///     query catalog: anybody;
///     command place_order: users;
///     command refund: claim("role", "clerk", "owner");
///     claims "tenant";
/// }
///
/// let mut cluster = zraft_service::testing::Cluster::of(DESCRIPTION);
/// assert!(cluster.client().user("ann").claim("role", "clerk").may_call("refund"));
/// assert!(!cluster.client().user("bob").may_call("refund"));
/// ```
///
/// | statement | declares |
/// |---|---|
/// | `const NAME: TYPE = VALUE;` | a [`Table`](crate::Table), an [`Index`](crate::Index) or a [`Timer`](crate::Timer), and defines that constant |
/// | `include NAME, module::NAME;` | such constants that are defined elsewhere |
/// | `query NAME: CALLERS;` | a function that only reads |
/// | `command NAME: CALLERS;` | a function that writes |
/// | `ephemeral command NAME: CALLERS;` | a command that takes ephemeral calls |
/// | `claims "NAME", "NAME";` | claims that [`context::claim`](crate::context::claim) reads, besides those in `CALLERS` |
/// | `raw;` | that the service writes keys outside its tables, or sets timers of other kinds |
///
/// List every function of the interface, by its Rust name. A statement can have doc comments and `#[cfg]`.
///
/// | `CALLERS` | who may call |
/// |---|---|
/// | `anybody` | also anonymous clients, if the cluster admits them |
/// | `users` | clients with a certificate or a token |
/// | `claim("role", "clerk", "owner")` | users whose token has the claim `role` with one of these values |
/// | `claim("tenant")` | users whose token has the claim `tenant`, unless it is empty, zero, `false`, `null`, `{}` or `[]` |
/// | `admins` | administrators, who may also call all of the above |
/// | `host` | no client: only the service's own timers, events and migration use it |
///
/// The macro also defines the constant `DESCRIPTION`, a [`Description`](crate::Description), and exports the interface
/// `zraft:service/description`. The crate's WIT file does not mention that export.
///
/// Two tables or indexes with one name fail the build:
///
/// ```compile_fail,E0080
/// # use zraft_service::Table;
/// zraft_service::describe! {
///     const STOCK: Table<String, u32> = Table::new("stock");
///     const PRICES: Table<String, u32> = Table::new("stock");
/// }
/// ```
// One repetition matches all kinds of statement, because a macro that recursed would limit their number.
#[macro_export]
macro_rules! describe {
    ($(
        $(#[$($attribute:tt)*])*
        $(query $query:ident: $query_callers:ident $(($($query_claim:expr),+))?)?
        $(command $command:ident: $command_callers:ident $(($($command_claim:expr),+))?)?
        $(ephemeral command $ephemeral:ident: $ephemeral_callers:ident $(($($ephemeral_claim:expr),+))?)?
        $(include $($($included:ident)::+),+)?
        $(claims $($claim:literal),+)?
        $(raw $(@$raw:tt)?)?
        $($(pub $(($($scope:tt)+))?)? const $name:ident: $type:ty = $value:expr)?
        ;
    )*) => {
        $($crate::__define! {
            [$(#[$($attribute)*])*]
            $($(pub $(($($scope)+))?)? const $name: $type = $value;)?
        })*

        /// The description of this service.
        #[allow(dead_code, unused_doc_comments)]
        pub(crate) const DESCRIPTION: $crate::Description = {
            const ZRAFT_STATEMENTS: &[&[$crate::__private::Declaration]] = &[$(
                $(#[$($attribute)*])*
                &[
                    $($crate::__private::Declaration::Function(
                        ::std::stringify!($query),
                        $crate::__private::FunctionKind::Query,
                        $crate::__callers!($query_callers $($($query_claim),+)?),
                    ),)?
                    $($crate::__private::Declaration::Function(
                        ::std::stringify!($command),
                        $crate::__private::FunctionKind::Command,
                        $crate::__callers!($command_callers $($($command_claim),+)?),
                    ),)?
                    $($crate::__private::Declaration::Function(
                        ::std::stringify!($ephemeral),
                        $crate::__private::FunctionKind::EphemeralCommand,
                        $crate::__callers!($ephemeral_callers $($($ephemeral_claim),+)?),
                    ),)?
                    $($($($included)::+.declaration(),)+)?
                    $($($crate::__private::Declaration::Claim($claim),)+)?
                    // `$raw` never matches. A repetition needs a variable to expand.
                    $($crate::__private::Declaration::Raw $($raw)?,)?
                    $($name.declaration(),)?
                ]
            ),*];
            $crate::Description::new(ZRAFT_STATEMENTS)
        };

        #[cfg(target_arch = "wasm32")]
        const _: () = {
            use ::std::{string::String, vec::Vec};
            use $crate::__private::export;

            struct Described;

            impl export::exports::zraft::service::description::Guest for Described {
                fn describe() -> String {
                    DESCRIPTION.to_json()
                }

                fn convert(table: String, rows: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
                    DESCRIPTION.convert(&table, &rows)
                }

                fn index_keys(index: String, rows: Vec<(Vec<u8>, Vec<u8>)>) -> Vec<Vec<Vec<u8>>> {
                    DESCRIPTION.index_keys(&index, &rows)
                }
            }

            export::export_description!(Described with_types_in export);
        };
    };
}

/// Defines the constant of a statement, if it has one.
#[doc(hidden)]
#[macro_export]
macro_rules! __define {
    ([$($attribute:tt)*]) => {};
    ([$($attribute:tt)*] $($constant:tt)+) => { $($attribute)* $($constant)+ };
}

#[doc(hidden)]
#[macro_export]
macro_rules! __callers {
    (anybody) => { $crate::__private::Callers::Anybody };
    (users) => { $crate::__private::Callers::Users };
    (admins) => { $crate::__private::Callers::Admins };
    (host) => { $crate::__private::Callers::Host };
    (claim $name:expr $(, $value:expr)*) => { $crate::__private::Callers::Claim($name, &[$($value),*]) };
    ($($other:tt)*) => {
        ::std::compile_error!("the callers are `anybody`, `users`, `claim(\"NAME\", \"VALUE\", …)`, `admins` or `host`")
    };
}

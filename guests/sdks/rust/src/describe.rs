//! The macro [`describe!`](crate::describe!) and its helpers.

/// Declares the tables, indexes, timers, streams and functions of the service to the host. Use it once per crate.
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
/// | `const NAME: TYPE = VALUE;` | a [`Table`](crate::Table), an [`Index`](crate::Index), a [`Timer`](crate::Timer), or a stream or a kind of request or webhook from [`outside`](crate::outside), and defines that constant |
/// | `include NAME, module::NAME;` | such constants that are defined elsewhere |
/// | `query NAME: CALLERS;` | a function that only reads |
/// | `command NAME: CALLERS;` | a function that writes |
/// | `ephemeral command NAME: CALLERS;` | a command that takes ephemeral calls |
/// | `stream NAME: CALLERS;` | who may read a [`Stream`](crate::outside::Stream) |
/// | `changes NAME: CALLERS;` | that the changes of a table are a stream of its name, and who may read it |
/// | `claims "NAME", "NAME";` | claims that [`context::claim`](crate::context::claim) reads, besides those in `CALLERS` |
/// | `migrations "NAME" => FUNCTION, "NAME" => FUNCTION;` | all [migrations](#migrations), oldest first |
/// | `raw;` | that the service writes keys outside its tables, or sets timers of other kinds |
///
/// List every function of the interface, by its Rust name. A statement can have doc comments and `#[cfg]`.
///
/// | `CALLERS` | who may call or read |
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
///
/// # Migrations
///
/// An upgrade runs those migrations that the cluster has not run yet, in order, before it converts rows or drops
/// anything. It calls each function until that returns `None`, with the data of `zraft upgrade --migrate` and the
/// previous result. An error cancels the upgrade. This one moves a field to a table of its own:
///
/// ```
/// # use zraft_service::{Page, Table};
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct OldBooking {
///     note: String,
///     charge: String,
/// }
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Booking {
///     note: String,
/// }
///
/// const OLD_BOOKINGS: Table<u64, OldBooking> = Table::new("bookings");
///
/// zraft_service::describe! {
///     const BOOKINGS: Table<u64, Booking> = Table::new("bookings").version(2, |old| old.read());
///     const PAYMENTS: Table<u64, String> = Table::new("payments");
///
///     migrations "split-payments" => split_payments;
/// }
///
/// fn split_payments(_argument: Vec<u8>, progress: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, String> {
///     let cursor = progress.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
///     let Page { items, next } = OLD_BOOKINGS.iter().page(cursor, 1000)?;
///     for (id, booking) in items {
///         PAYMENTS.insert(id, &booking.charge);
///     }
///     Ok(next.map(String::into_bytes))
/// }
///
/// let mut cluster = zraft_service::testing::Cluster::new();
/// cluster.run(|| OLD_BOOKINGS.put(7, &OldBooking { note: "window".into(), charge: "ch_1".into() }));
/// cluster.upgrade_to(DESCRIPTION, b"").unwrap();
/// assert_eq!(cluster.query(|| PAYMENTS.get(7)), Some("ch_1".into()));
/// ```
///
/// The statement exports `zraft:service/migration`. If the crate's WIT file exports that too, for a migration without a
/// name, the build fails because the symbol is already defined.
// One repetition matches all kinds of statement, because a macro that recursed would limit their number.
#[macro_export]
macro_rules! describe {
    ($(
        $(#[$($attribute:tt)*])*
        $(query $query:ident: $query_callers:ident $(($($query_claim:expr),+))?)?
        $(command $command:ident: $command_callers:ident $(($($command_claim:expr),+))?)?
        $(ephemeral command $ephemeral:ident: $ephemeral_callers:ident $(($($ephemeral_claim:expr),+))?)?
        $(stream $($stream:ident)::+: $stream_readers:ident $(($($stream_claim:expr),+))?)?
        $(changes $($changed:ident)::+: $changes_readers:ident $(($($changes_claim:expr),+))?)?
        $(include $($($included:ident)::+),+)?
        $(claims $($claim:literal),+)?
        $(migrations $($migration:literal => $($migrate:ident)::+),+)?
        $(raw $(@$raw:tt)?)?
        $($(pub $(($($scope:tt)+))?)? const $name:ident: $type:ty = $value:expr)?
        ;
    )*) => {
        $($crate::__define! {
            [$(#[$($attribute)*])*]
            $($(pub $(($($scope)+))?)? const $name: $type = $value;)?
        })*

        $($crate::__export_migrations! { [$(#[$($attribute)*])*] $($($migration)+)? })*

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
                    $($($stream)::+.stream_declaration($crate::__callers!($stream_readers $($($stream_claim),+)?)),)?
                    $($($changed)::+.changes_declaration($crate::__callers!($changes_readers $($($changes_claim),+)?)),)?
                    $($($($included)::+.declaration(),)+)?
                    $($($crate::__private::Declaration::Claim($claim),)+)?
                    $($($crate::__private::Declaration::Migration($migration, $($migrate)::+),)+)?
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

/// Exports `zraft:service/migration`, if a statement lists migrations.
#[doc(hidden)]
#[macro_export]
macro_rules! __export_migrations {
    ([$($attribute:tt)*]) => {};
    ([$($attribute:tt)*] $($name:literal)+) => {
        $($attribute)*
        #[cfg(target_arch = "wasm32")]
        const _: () = {
            use ::std::{option::Option, result::Result, string::String, vec::Vec};
            use $crate::__private::migration_export;

            struct Migrations;

            impl migration_export::exports::zraft::service::migration::Guest for Migrations {
                fn migrate(argument: Vec<u8>, progress: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, String> {
                    DESCRIPTION.migrate(&argument, progress)
                }
            }

            migration_export::export_migration!(Migrations with_types_in migration_export);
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

//! An example service: a shop for many tenants. Its interface is `wit/shop.wit`.
//!
//! The description leaves roles, unique values and indexes to the host. Every key starts with the tenant, which comes
//! from the caller's token, so no user can reach the orders or customers of another tenant.

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use zraft_service::{Index, InvalidCursor, Page, Table, Timer, context};

zraft_service::service!(Shop);
use exports::demo::shop::api::{Guest, Order, OrderPage, Product, ProductPage, ShopError, Status};
use exports::zraft::service::events;

const RESERVATION_MS: u64 = 15 * 60_000;

/// A tenant, and an ID within it.
type Id = (String, u64);
/// A tenant, and a name within it.
type Name = (String, String);

#[derive(Serialize, Deserialize)]
struct Customer {
    email: String,
    name: String,
}

zraft_service::key!(
    enum Status {
        Reserved,
        Paid,
        Expired,
        Refunded,
    }
);

zraft_service::describe! {
    const PRODUCTS: Table<Id, Product> = Table::new("products").indexed(&[&BY_SKU]);
    const BY_SKU: Index<Name, Id, Product> = Index::on("products.sku", &["$key.0", "sku"]).unique();

    const CUSTOMERS: Table<Name, Customer> = Table::new("customers").indexed(&[&BY_EMAIL]);
    const BY_EMAIL: Index<Name, Name, Customer> = Index::on("customers.email", &["$key.0", "email"]).unique();

    const ORDERS: Table<Id, Order> = Table::new("orders").indexed(&[&BY_CUSTOMER, &BY_STATUS]);
    const BY_CUSTOMER: Index<Name, Id, Order> = Index::on("orders.customer", &["$key.0", "customer"]);
    const BY_STATUS: Index<(String, Status), Id, Order> = Index::on("orders.status", &["$key.0", "status"]);

    /// Ends the reservation of an order.
    const RESERVATIONS: Timer<Id> = Timer::new("reservation");

    query catalog: anybody;
    query get_product: anybody;

    command register: claim("tenant");
    command place_order: claim("tenant");
    query my_orders: claim("tenant");

    command add_product: claim("role", "owner");
    command restock: claim("role", "clerk", "owner");
    query orders: claim("role", "clerk", "owner");
    command refund: claim("role", "clerk", "owner");
    command mark_paid: claim("role", "payments");

    query count_orders: admins;
    command expire: host;
}

struct Shop;

impl Guest for Shop {
    fn catalog(tenant: String, cursor: Option<String>, limit: u32) -> Result<ProductPage, ShopError> {
        let Page { items, next } = PRODUCTS.by_prefix(&BY_SKU, (tenant,)).page(cursor, limit)?.rows();
        Ok(ProductPage { items, next })
    }

    fn get_product(tenant: String, sku: String) -> Option<Product> {
        PRODUCTS.find(&BY_SKU, (tenant, sku)).map(|(_, product)| product)
    }

    fn register(email: String, name: String) -> Result<(), ShopError> {
        CUSTOMERS.put(user()?, &Customer { email: email.to_lowercase(), name });
        Ok(())
    }

    fn place_order(sku: String, quantity: u32) -> Result<Order, ShopError> {
        let (tenant, customer) = user()?;
        if !CUSTOMERS.contains((&tenant, &customer)) {
            return Err(ShopError::NotRegistered);
        }
        let (key, mut product) = PRODUCTS.find(&BY_SKU, (&tenant, sku)).ok_or(ShopError::NotFound)?;
        let cents = product.cents.checked_mul(quantity.into()).filter(|_| quantity > 0);
        let cents = cents.ok_or(ShopError::InvalidQuantity)?;
        product.stock = product.stock.checked_sub(quantity).ok_or(ShopError::OutOfStock(product.stock))?;
        PRODUCTS.put(&key, &product);

        let id = context::next_id();
        let until_ms = context::now_ms() + RESERVATION_MS;
        let order = Order { id, customer, product: key.1, quantity, cents, status: Status::Reserved, until_ms };
        ORDERS.insert((&tenant, id), &order);
        RESERVATIONS.set(id, until_ms, &(tenant, id));
        Ok(order)
    }

    fn my_orders(cursor: Option<String>, limit: u32) -> Result<OrderPage, ShopError> {
        let Page { items, next } = ORDERS.by(&BY_CUSTOMER, user()?).page_rev(cursor, limit)?.rows();
        Ok(OrderPage { items, next })
    }

    fn add_product(product: Product) -> Result<u64, ShopError> {
        let id = context::next_id();
        PRODUCTS.insert((tenant()?, id), &product);
        Ok(id)
    }

    fn restock(sku: String, quantity: u32) -> Result<u32, ShopError> {
        let (key, mut product) = PRODUCTS.find(&BY_SKU, (tenant()?, sku)).ok_or(ShopError::NotFound)?;
        product.stock = product.stock.checked_add(quantity).ok_or(ShopError::InvalidQuantity)?;
        PRODUCTS.put(&key, &product);
        Ok(product.stock)
    }

    fn orders(status: Status, cursor: Option<String>, limit: u32) -> Result<OrderPage, ShopError> {
        let Page { items, next } = ORDERS.by(&BY_STATUS, (tenant()?, status)).page(cursor, limit)?.rows();
        Ok(OrderPage { items, next })
    }

    fn refund(id: u64) -> Result<(), ShopError> {
        let tenant = tenant()?;
        release(&tenant, &change_status(&tenant, id, Status::Paid, Status::Refunded)?);
        Ok(())
    }

    fn mark_paid(id: u64) -> Result<(), ShopError> {
        let order = change_status(&tenant()?, id, Status::Reserved, Status::Paid)?;
        // A command can run just before an overdue timer.
        if order.until_ms <= context::now_ms() {
            return Err(ShopError::WrongStatus(Status::Expired));
        }
        RESERVATIONS.cancel(id);
        Ok(())
    }

    fn count_orders(tenant: String, status: Status) -> u64 {
        BY_STATUS.keys((tenant, status)).count() as u64
    }

    fn expire(tenant: String, id: u64) -> Result<(), ShopError> {
        release(&tenant, &change_status(&tenant, id, Status::Reserved, Status::Expired)?);
        Ok(())
    }
}

impl events::Guest for Shop {
    fn timer(name: String, data: Vec<u8>) {
        if let Some((tenant, id)) = RESERVATIONS.due(&name, &data)
            && let Err(error) = Self::expire(tenant, id)
        {
            zraft_service::log!(Warn, "order {id} cannot expire: {error}");
        }
    }

    fn session_ended(_session: u64, _deleted: Vec<Vec<u8>>) {}
}

impl From<InvalidCursor> for ShopError {
    fn from(_: InvalidCursor) -> Self {
        Self::InvalidCursor
    }
}

fn tenant() -> Result<String, ShopError> {
    context::claim("tenant").into_iter().next().ok_or(ShopError::NoTenant)
}

/// Returns the caller's tenant and name.
fn user() -> Result<Name, ShopError> {
    Ok((tenant()?, context::user().ok_or(ShopError::NoTenant)?))
}

fn change_status(tenant: &str, id: u64, from: Status, to: Status) -> Result<Order, ShopError> {
    let mut order = ORDERS.get((tenant, id)).ok_or(ShopError::NotFound)?;
    if order.status != from {
        return Err(ShopError::WrongStatus(order.status));
    }
    order.status = to;
    ORDERS.put((tenant, id), &order);
    Ok(order)
}

/// Returns the items of an order to the stock.
fn release(tenant: &str, order: &Order) {
    PRODUCTS.update((tenant, order.product), |product| product.stock = product.stock.saturating_add(order.quantity));
}

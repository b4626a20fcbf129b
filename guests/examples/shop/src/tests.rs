use zraft_service::testing::{Client, Cluster};

use super::*;

/// Returns a shop in which the tenants `acme` and `zenith` each have ten nails, and the customers `ann` and `bob`.
fn start() -> Cluster {
    let mut cluster = Cluster::of(DESCRIPTION).on_timer(<Shop as events::Guest>::timer);
    for tenant in ["acme", "zenith"] {
        client(&mut cluster, tenant, "olga").call(|| Shop::add_product(product("nails"))).unwrap();
        for name in ["ann", "bob"] {
            let register = || Shop::register(format!("{name}@example.com"), name.to_owned());
            client(&mut cluster, tenant, name).call(register).unwrap();
        }
    }
    cluster
}

fn client<'a>(cluster: &'a mut Cluster, tenant: &str, name: &str) -> Client<'a> {
    cluster.client().user(name).claim("tenant", tenant)
}

fn product(sku: &str) -> Product {
    Product { sku: sku.to_owned(), name: sku.to_uppercase(), cents: 250, stock: 10 }
}

fn order(cluster: &mut Cluster, tenant: &str, name: &str, quantity: u32) -> Result<Order, ShopError> {
    client(cluster, tenant, name).call(|| Shop::place_order("nails".to_owned(), quantity))
}

fn stock(cluster: &mut Cluster) -> u32 {
    cluster.query(|| Shop::get_product("acme".to_owned(), "nails".to_owned())).unwrap().stock
}

#[test]
fn roles_decide_who_may_call() {
    let mut cluster = start();
    let allowed = |client: Client<'_>| {
        let functions = ["catalog", "place-order", "refund", "add-product", "mark-paid", "count-orders", "expire"];
        functions.into_iter().filter(|function| client.may_call(function)).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(allowed(cluster.client()), "catalog");
    assert_eq!(allowed(cluster.client().user("ann")), "catalog");
    let mut with_role = |role| allowed(client(&mut cluster, "acme", "ann").claim("role", role));
    assert_eq!(with_role("customer"), "catalog place-order");
    assert_eq!(with_role("clerk"), "catalog place-order refund");
    assert_eq!(with_role("owner"), "catalog place-order refund add-product");
    assert_eq!(with_role("payments"), "catalog place-order mark-paid");
    assert_eq!(allowed(cluster.client().admin()), "catalog place-order refund add-product mark-paid count-orders");
    assert_eq!(allowed(client(&mut cluster, "acme", "ann").ephemeral()), "");
}

#[test]
fn skus_and_email_addresses_are_unique_within_a_tenant() {
    let mut cluster = start();
    let mut carol = client(&mut cluster, "acme", "carol");
    let aborted = carol.try_call(|| Shop::register("ANN@example.com".to_owned(), "Carol".to_owned()));
    assert!(aborted.unwrap_err().contains("customers.email"));
    assert!(carol.try_call(|| Shop::add_product(product("nails"))).unwrap_err().contains("products.sku"));
    assert_eq!(order(&mut cluster, "acme", "carol", 1), Err(ShopError::NotRegistered));
}

#[test]
fn the_catalog_lists_the_products_of_one_tenant_by_sku() {
    let mut cluster = start();
    for sku in ["saws", "bolts"] {
        client(&mut cluster, "acme", "olga").call(|| Shop::add_product(product(sku))).unwrap();
    }
    let mut page = |tenant: &str, cursor| cluster.query(|| Shop::catalog(tenant.to_owned(), cursor, 2));
    let first = page("acme", None).unwrap();
    assert_eq!(first.items, [product("bolts"), product("nails")]);
    assert_eq!(page("acme", first.next.clone()), Ok(ProductPage { items: vec![product("saws")], next: None }));
    assert_eq!(page("zenith", first.next), Err(ShopError::InvalidCursor));
}

#[test]
fn customers_see_only_their_own_orders_newest_first() {
    let mut cluster = start();
    let orders = [1, 2, 3].map(|quantity| order(&mut cluster, "acme", "ann", quantity).unwrap());
    order(&mut cluster, "acme", "bob", 1).unwrap();
    order(&mut cluster, "zenith", "ann", 1).unwrap();
    let mut page = |name, cursor| client(&mut cluster, "acme", name).query(|| Shop::my_orders(cursor, 2));
    let first = page("ann", None).unwrap();
    assert_eq!(first.items, [orders[2].clone(), orders[1].clone()]);
    assert_eq!(page("ann", first.next.clone()), Ok(OrderPage { items: vec![orders[0].clone()], next: None }));
    assert_eq!(page("bob", first.next), Err(ShopError::InvalidCursor));
}

#[test]
fn an_unpaid_order_expires_and_returns_its_stock() {
    let mut cluster = start();
    let reserved = order(&mut cluster, "acme", "ann", 7).unwrap();
    assert_eq!(order(&mut cluster, "acme", "bob", 4), Err(ShopError::OutOfStock(3)));
    assert_eq!(order(&mut cluster, "acme", "bob", 0), Err(ShopError::InvalidQuantity));
    cluster.wait_ms(RESERVATION_MS - 1);
    assert_eq!(stock(&mut cluster), 3);
    cluster.wait_ms(1);
    assert_eq!(stock(&mut cluster), 10);
    let paid = client(&mut cluster, "acme", "relay").call(|| Shop::mark_paid(reserved.id));
    assert_eq!(paid, Err(ShopError::WrongStatus(Status::Expired)));
    assert_eq!(cluster.client().admin().query(|| Shop::count_orders("acme".to_owned(), Status::Expired)), 1);
}

#[test]
fn a_paid_order_stays_until_its_own_tenant_refunds_it() {
    let mut cluster = start();
    let Order { id, cents, .. } = order(&mut cluster, "acme", "ann", 2).unwrap();
    client(&mut cluster, "acme", "relay").call(|| Shop::mark_paid(id)).unwrap();
    cluster.wait_ms(RESERVATION_MS);
    assert_eq!((stock(&mut cluster), cents), (8, 500));
    assert_eq!(client(&mut cluster, "zenith", "carl").call(|| Shop::refund(id)), Err(ShopError::NotFound));
    assert_eq!(cluster.client().admin().call(|| Shop::refund(id)), Err(ShopError::NoTenant));

    let mut clerk = client(&mut cluster, "acme", "carl");
    assert_eq!(clerk.query(|| Shop::orders(Status::Paid, None, 9)).unwrap().items[0].id, id);
    assert_eq!(clerk.call(|| Shop::refund(id)), Ok(()));
    assert_eq!(clerk.call(|| Shop::refund(id)), Err(ShopError::WrongStatus(Status::Refunded)));
    assert_eq!(clerk.call(|| Shop::restock("nails".to_owned(), 5)), Ok(15));
}

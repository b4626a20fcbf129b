use zraft_service::testing::Cluster;

use super::*;

#[test]
fn each_build_answers_as_the_interface_says() {
    let is_second = cfg!(feature = "second");
    let mut cluster = Cluster::of(DESCRIPTION);
    cluster.run(|| Catalog::fill(0, 2500));
    cluster.run(|| Catalog::set_deposit(7, 3));
    cluster.query(|| {
        assert_eq!(Catalog::get(1007), Some(Item { name: "Item 1007".to_owned(), group: 7, price: 1007 }));
        assert_eq!(Catalog::by_group(7), (is_second || cfg!(feature = "grouped")).then_some(3));
        assert_eq!(Catalog::by_name("Item 7".to_owned()), [7]);
        assert_eq!(Catalog::by_name("ITEM 7".to_owned()).len(), usize::from(is_second));
        assert_eq!(Catalog::deposit(7), Some(300));
    });
}

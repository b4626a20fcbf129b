use zraft_service::Table;

zraft_service::service!(Sums);
use exports::my::service::api::Guest;

zraft_service::describe! {
    const SUMS: Table<String, i64> = Table::new("sums");

    command add: users;
    query sum: anybody;
}

struct Sums;

impl Guest for Sums {
    fn add(name: String, number: i64) -> Result<i64, String> {
        let sum = SUMS.get(&name).unwrap_or(0).checked_add(number).ok_or("the sum is too large")?;
        SUMS.put(&name, &sum);
        Ok(sum)
    }
    fn sum(name: String) -> i64 {
        SUMS.get(name).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use zraft_service::testing::Cluster;

    use super::*;

    #[test]
    fn a_refused_call_changes_nothing() {
        let mut cluster = Cluster::of(DESCRIPTION);
        let mut add = |number| cluster.call(|| Sums::add("apples".to_owned(), number));
        assert_eq!(add(i64::MAX), Ok(i64::MAX));
        assert!(add(1).is_err());
        assert_eq!(cluster.query(|| Sums::sum("apples".to_owned())), i64::MAX);
    }
}

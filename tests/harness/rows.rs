//! Selects rows of a table test by an environment variable, so that a developer can repeat one.

/// Returns the rows that the variable selects, or all if it is unset, empty or `all`.
///
/// The value is a list with commas. Each item selects the row of that name, or else those whose name contains it.
///
/// # Panics
/// If an item selects no row, because the test would pass without testing it.
pub fn selected<'a, Row>(variable: &str, rows: &'a [Row], name_of: fn(&Row) -> &str) -> Vec<&'a Row> {
    let names: Vec<&str> = rows.iter().map(name_of).collect();
    let value: String = std::env::var(variable).unwrap_or_default();

    match select(&value, &names) {
        Ok(chosen) => rows.iter().filter(|row| chosen.contains(&name_of(row))).collect(),
        Err(item) => panic!("{variable}: {item:?} selects none of {names:?}"),
    }
}

/// Returns the selected names, or the first item that selects none.
fn select<'value, 'name>(value: &'value str, names: &[&'name str]) -> Result<Vec<&'name str>, &'value str> {
    if value.is_empty() || value == "all" {
        return Ok(names.to_vec());
    }

    let mut chosen: Vec<&str> = Vec::new();
    for item in value.split(',') {
        let is_whole_name: bool = names.contains(&item);
        let matches = |name: &&str| if is_whole_name { *name == item } else { name.contains(item) };
        if !names.iter().any(matches) {
            return Err(item);
        }
        chosen.extend(names.iter().copied().filter(matches));
    }
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use super::select;

    #[test]
    fn a_misspelt_name_is_refused() {
        let names = ["k0s", "k3s", "k3s with etcd"];

        assert_eq!(select("", &names), Ok(names.to_vec()));
        assert_eq!(select("all", &names), Ok(names.to_vec()));
        assert_eq!(select("k3s", &names), Ok(vec!["k3s"]));
        assert_eq!(select("k0s,etcd", &names), Ok(vec!["k0s", "k3s with etcd"]));
        assert_eq!(select("k8s", &names), Err("k8s"));
        assert_eq!(select("k0s,k8s", &names), Err("k8s"));
    }
}

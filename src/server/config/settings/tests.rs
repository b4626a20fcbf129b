use super::*;

fn load(text: &str) -> Result<Settings, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("zraft.toml");
    std::fs::write(&path, text).unwrap();
    Settings::load(&path).map(|mut settings| {
        settings.log_dir = settings.log_dir.map(|log_dir| log_dir.strip_prefix(dir.path()).unwrap().to_owned());
        settings
    })
}

#[test]
fn flags_override_the_file_and_paths_are_relative_to_it() {
    let text = "node = \"h:7400\"\nlog_dir = \"data\"\nelection_timeout_ms = 100\nsnapshot_backup = true\n\
                snapshot_backup_count = 2\nisolation = \"shared\"";
    let file = load(text).unwrap();
    let flags = Settings { election_timeout_ms: Some(200), snapshot_backup_count: Some(3), ..Settings::default() };
    let merged = flags.or(file);
    assert_eq!((merged.snapshot_backup, merged.snapshot_backup_count), (Some(true), Some(3)));
    assert_eq!((merged.election_timeout_ms, merged.isolation), (Some(200), Some(Isolation::Shared)));
    assert_eq!(merged.node.unwrap().as_str(), "h:7400");
    assert_eq!(merged.log_dir.unwrap(), Path::new("data"));
}

#[test]
fn an_unknown_key_is_an_error_that_suggests_the_setting() {
    let error = load("elction_timeout = 100").unwrap_err().to_string();
    assert!(
        error.contains("'elction_timeout', which is not a setting: did you mean 'election_timeout_ms'?"),
        "{error}"
    );
    let error = load("color = 100").unwrap_err().to_string();
    assert!(error.contains("'color'") && error.contains("zraft config example"), "{error}");
    let error = load("guest_threads = \"many\"").unwrap_err().to_string();
    assert!(error.contains("line 1") && error.contains("'many' is not a valid number"), "{error}");
}

#[test]
fn values_may_have_units_quotes_and_spaces() {
    let settings = load(
        "node = ' h:7400 '\nelection_timeout_ms = \"500ms\"\ncache_bytes = \"64MiB\"\nguest_threads = \"4\"\n\
         quiesce = \"no\"\nisolation = \"Shared\"\ncrl = \"\"\nlisten = \"\"\nlog_dir = \" data\"",
    );
    let expected = Settings {
        node: Some("h:7400".parse().unwrap()),
        election_timeout_ms: Some(500),
        cache_bytes: Some(64 << 20),
        guest_threads: Some(4),
        quiesce: Some(false),
        isolation: Some(Isolation::Shared),
        log_dir: Some("data".into()),
        ..Settings::default()
    };
    assert_eq!(settings.unwrap(), expected);
}

#[test]
fn errors_name_the_line_the_key_and_the_correct_form() {
    for (line, right) in [
        ("election_timeout_ms = 500ms", "election_timeout_ms = \"500ms\""),
        ("cache_bytes = 64MiB # much", "cache_bytes = \"64MiB\""),
        ("listen = 0.0.0.0:7400", "listen = \"0.0.0.0:7400\""),
        ("log_dir = \u{201c}/data\u{201d}", "log_dir = \"/data\""),
        ("log_dir: /data", "log_dir = \"/data\""),
        ("log_dir = \"/data", "log_dir = \"/data\""),
    ] {
        let error = load(&format!("node = \"h:7400\"\n{line}\nguest_threads = 4\n")).unwrap_err().to_string();
        assert!(error.contains("line 2") && error.contains(right), "{line}: {error}");
    }
    let error = load("node = \"h:7400\"\nelection_timeout_ms = \"5 bananas\"").unwrap_err().to_string();
    assert!(error.contains("line 2") && error.contains("election_timeout_ms") && error.contains("500ms"), "{error}");
}

#[test]
fn every_setting_is_documented_and_in_the_example() {
    let (documented, example) =
        (include_str!("../../../../docs/reference/settings.md"), include_str!("../../../../docs/zraft.toml"));
    for key in keys_of::<extended::AllSettings>() {
        assert!(documented.contains(&format!("| `{key}` |")), "{key} is not documented");
        let is_shown =
            example.lines().any(|line| line.trim_start_matches(['#', ' ']).starts_with(&format!("{key} = ")));
        assert!(is_shown, "{key} is not in the example");
    }
    let load = |text: &str| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        extended::AllSettings::load(file.path()).unwrap().base
    };
    let settings = load(example);
    assert_eq!(settings.node.unwrap().as_str(), "10.0.0.1:7400");
    // The settings that are commented out show the defaults.
    let commented: String = example
        .lines()
        .filter_map(|line| line.strip_prefix("# "))
        .filter(|line| line.contains(" = "))
        .fold(String::new(), |all, line| all + line + "\n");
    let settings = load(&commented);
    let default = Tuning::default();
    assert_eq!(settings.election_timeout_ms, Some(default.election_timeout_ms));
    assert_eq!(
        (settings.cache_bytes, settings.min_free_bytes),
        (Some(default.cache_bytes), Some(default.min_free_bytes))
    );
    assert_eq!(settings.max_segment_size, Some(default.max_segment_size));
    assert_eq!((settings.quiesce, settings.drop_idle_after_ms), (Some(true), Some(default.drop_idle_after_ms)));
    assert_eq!(settings.busy_poll, Some(default.busy_poll));
    assert_eq!(settings.rollback, Some(default.rollback));
    assert_eq!(settings.isolation, Some(default.isolation));
    assert_eq!(settings.feature_level, Some(default.feature_level.0));
    assert_eq!(settings.snapshot_bytes_per_second, Some(default.snapshot_bytes_per_second));
    assert_eq!(settings.snapshot_backup, Some(default.snapshot_backup));
    assert_eq!(settings.snapshot_backup_count, Some(default.snapshot_backup_count));
    assert_eq!(settings.max_connections, Some(default.max_connections));
    assert_eq!(settings.max_connections_per_client, Some(default.max_connections_per_client));
    assert_eq!(settings.http_max_connections, Some(default.http_max_connections));
    assert_eq!(settings.compile_memory_bytes, Some(default.compile_memory_bytes));
    assert_eq!(settings.compile_deadline_ms, Some(default.compile_deadline_ms));
}

#[test]
fn a_node_listens_where_the_addresses_of_its_name_reach_it() {
    for (host, found, expected) in [
        ("10.0.0.1", &["10.0.0.1:7"][..], "10.0.0.1:7"),
        ("127.0.0.1", &["127.0.0.1:7"], "127.0.0.1:7"),
        ("localhost", &["[::1]:7", "127.0.0.1:7"], "[::1]:7"),
        ("db1", &["10.0.0.1:7", "10.0.0.1:7"], "10.0.0.1:7"),
        ("db1", &["127.0.1.1:7"], "0.0.0.0:7"),
        ("db1", &["10.0.0.1:7", "10.1.0.1:7"], "0.0.0.0:7"),
        ("db1", &["10.0.0.1:7", "[fd00::1]:7"], "[::]:7"),
    ] {
        let found: Vec<SocketAddr> = found.iter().map(|address| address.parse().unwrap()).collect();
        assert_eq!(listen_address(host, &found).to_string(), expected, "{host} {found:?}");
    }
}

#[test]
fn errors_name_the_missing_or_wrong_setting() {
    let error = |settings: Settings| settings.into_config(Compiler::InProcess).err().unwrap().to_string();
    assert!(error(Settings::default()).contains("--node"));
    let node = Settings { node: Some("127.0.0.1:7400".parse().unwrap()), ..Settings::default() };
    assert!(error(node.clone()).contains("--log-dir"));
    let files = |name: &str| Some(PathBuf::from(name));
    let (ca, cert, key) = (files("ca"), files("cert"), files("key"));
    let complete = Settings { log_dir: files("d"), ca, cert, key, ..node };
    let short_timeout = Settings { election_timeout_ms: Some(1), ..complete.clone() };
    assert!(error(short_timeout).contains("'election_timeout_ms' cannot be 1"));
    let no_backups = Settings { snapshot_backup: Some(true), snapshot_backup_count: Some(0), ..complete.clone() };
    assert!(error(no_backups).contains("'snapshot_backup_count' cannot be 0"));
    let no_deadline = Settings { compile_deadline_ms: Some(0), ..complete.clone() };
    assert!(error(no_deadline).contains("'compile_deadline_ms' cannot be 0"));
    let no_memory = Settings { compile_memory_bytes: Some(1), ..complete };
    assert!(error(no_memory).contains("'compile_memory_bytes' cannot be 1: it must be at least"));
}

#[test]
fn targets_and_claims_can_have_the_names_of_a_fleets_settings() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = r#"
        archive_targets = { zone = "/mnt/zone" }
        [http_issuers.staff]
        issuer = "https://staff.example"
        audiences = ["zraft"]
        required_claims = { zone = "eu" }
    "#;
    std::fs::write(&file, text).unwrap();
    let warnings = extended::AllSettings::load(file.path()).unwrap().warnings;
    assert!(warnings[0].contains("[archive_targets]") && warnings[1].contains("staff.required_claims]"));
    assert_eq!(warnings.len(), 2);

    std::fs::write(&file, format!("zone = 'a'\n{text}")).unwrap();
    assert!(extended::AllSettings::load(file.path()).unwrap().warnings.is_empty());
}

#[test]
fn a_file_can_have_endpoints_and_no_error_repeats_a_secret_in_them() {
    let load = |text: &str| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("node = 'h:7400'\n{text}\n")).unwrap();
        let settings = extended::AllSettings::load(file.path()).map_err(|error| error.to_string())?;
        Ok::<_, String>(settings.options().unwrap().endpoints.summary())
    };
    let valid = "[endpoints.a]\nurl = 'http://127.0.0.1:1'\nclusters = ['*']";
    assert_eq!(load(valid).unwrap(), "endpoints: a; webhooks: none");

    for (text, expected) in [
        (format!("{valid}\ntoken = 'hunter2'"), "line 5: unknown field `token`"),
        (format!("{valid}\nkey = hunter2"), "line 5"),
        (format!("{valid}\nheader_files = 'hunter2'"), "line 5: the value is wrong"),
        (format!("{valid}\nlog_dir = 'data'"), "`log_dir` is inside the table [endpoints.a]"),
        (format!("{valid}\n[endpoints.a.header_files]\ncrl = 'crl.pem'"), "move it above all tables"),
        ("[[endpoints.a]]\n[endpoints.a.headers]\ncrl = 'crl.pem'".to_owned(), "move it above all tables"),
        ("[endpoints.a]\nurl = http://u:hunter2@h".to_owned(), "line 3"),
        ("[endpoints]\na = 'http://u:hunter2@h'".to_owned(), "[endpoints.NAME]"),
        ("endpoints = { a = { url = 'http://u:hunter2@h', cluster = 1 } }".to_owned(), "line 2"),
        ("[webhooks.a]\nsecret = 'hunter2".to_owned(), "line 3"),
    ] {
        let error = load(&text).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}

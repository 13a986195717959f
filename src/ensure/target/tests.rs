//! Reading URLs and the environment. Nothing here connects.

use super::*;

fn resolve(text: &str, variables: &[(&str, &str)]) -> Result<Target, String> {
    let find = |name: &str| variables.iter().find(|one| one.0 == name).map(|one| one.1.into());
    Target::resolve(text, &find)
}

fn parse(text: &str) -> Target {
    resolve(text, &[]).expect(text)
}

fn problem(text: &str) -> String {
    resolve(text, &[]).expect_err(text)
}

#[test]
fn a_password_is_never_shown() {
    let target = parse("postgres://app:hunter2@db.example:6432/shop?sslmode=require");
    assert_eq!(target.to_string(), "postgres://app@db.example:6432/shop");
    assert!(!format!("{target:?}").contains("hunter2"));
    for text in [
        "postgres://app:hunter2@db.example:port/shop",
        "postgres://app:hunter2/shop",
        "postgres://app:hunter2@db.example/shop?sslmode=yes",
        "postgres://app:hunter2@db.example/shop?nonsense=1",
        "mysql://app:hunter2@db.example/shop",
        "app:hunter2@db.example/shop",
        "app:hunter2@db.example/shop?sslmode=require",
        "password='hunter2",
        "env:DOTFILL_NO_SUCH_VARIABLE",
        "env:postgres://app:hunter2@db.example/shop",
        "postgres://db.example/shop&password=hunter2",
        "postgres://db.example/shop?sslmode=require;password=hunter2",
        "host=db.example;Password=hunter2",
        "dbname=postgres://app:hunter2@db.example/shop",
    ] {
        assert!(!problem(text).contains("hunter2"), "{}", problem(text));
    }
}

#[test]
fn marks_in_a_password_hide_no_parameter() {
    for password in ["a?b", "a?b=c", "a/b?c", "a@b"] {
        let target = parse(&format!("postgres://app:{password}@h/d?sslmode=require"));
        assert_eq!(target.to_string(), "postgres://app@h/d");
        assert_eq!(target.endpoints[0].password.as_deref(), Some(password.as_bytes()));
        assert_eq!(target.tls.encryption, Encryption::Require);
    }
    let config = parse("postgres://h:1/d@x?user=a@b").config;
    assert_eq!((config.get_user(), config.get_dbname()), (Some("a@b"), Some("d@x")));
    for password in ["12/34", "/ab", "a@b/c"] {
        assert_eq!(
            parse(&format!("postgres://app:{password}@h/d")).to_string(),
            "postgres://***@h/d"
        );
    }
}

#[test]
fn the_url_outranks_the_environment() {
    let variables = [("PGHOST", "e"), ("PGPORT", "7"), ("PGUSER", "eu"), ("PGDATABASE", "ed")];
    for (text, wanted) in [
        ("postgres://", "postgres://eu@e:7/ed"),
        ("postgres://u@h", "postgres://u@h:7/ed"),
        ("postgres://[::1]:8,b/d", "postgres://eu@[::1]:8,b/d"),
        ("postgres://h/d?host=%2Frun&dbname=x&dbname=y", "postgres://eu@%2Frun:7/y"),
        ("host = h dbname='a \\'b' user=u", "postgres://u@h:7/a 'b"),
    ] {
        assert_eq!(resolve(text, &variables).expect(text).to_string(), wanted);
    }
}

#[test]
fn the_default_host_is_a_socket_that_exists() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().to_str().expect("UTF-8");
    std::fs::write(folder.path().join(".s.PGSQL.7"), "").expect("written");
    assert_eq!(default_host(&["/nonexistent", path], 7), path);
    assert_eq!(default_host(&[path], 8), "localhost");
}

#[test]
fn what_cannot_be_honoured_is_refused_by_name() {
    for pair in [
        "gssencmode=require",
        "require_auth=scram-sha-256",
        "sslcertmode=require",
        "sslcrl=x&sslmode=verify-full",
        "requirepeer=postgres&host=/x",
        "replication=database",
        "sslnegotiation=direct",
        "sslidentity=a.p12",
    ] {
        let name = pair.split('=').next().expect("a name");
        assert!(problem(&format!("postgres://h/d?{pair}")).contains(name), "{pair}");
    }
    let refused = resolve("postgres://h", &[("PGGSSENCMODE", "require")]).expect_err("refused");
    assert!(refused.contains("PGGSSENCMODE"), "{refused}");
    assert!(problem("postgres://h?sslmode=verify-ca").contains("sslrootcert"));
}

#[test]
fn the_tcp_timeout_is_in_milliseconds() {
    let config = parse("postgres://h?tcp_user_timeout=1500").config;
    assert_eq!(config.get_tcp_user_timeout(), Some(&Duration::from_millis(1500)));
}

#[test]
fn a_url_of_prisma_is_understood() {
    let query = "schema=My%20shop&connection_limit=1&pool_timeout=0&pgbouncer=true\
                 &connect_timeout=0&sslcert=ca.pem&sslaccept=";
    let target = parse(&format!("postgresql://h/d?{query}strict"));
    assert_eq!(target.settings, [("search_path", "My shop".to_owned())]);
    assert_eq!((target.tls.check, target.tls.client), (Check::Name, None));
    assert_eq!(target.tls.root, Some("ca.pem".into()));
    assert_eq!(target.config.get_connect_timeout(), Some(&Duration::from_secs(5)));
    let target = parse(&format!("postgresql://h/d?{query}accept_invalid_certs&sslmode=require"));
    assert_eq!(target.tls.check, Check::Nothing);
}

#[test]
fn a_given_application_name_stays() {
    let target = parse("cockroach://root@h:26257/d?application_name=shop");
    assert_eq!(target.named("other").config.get_application_name(), Some("shop"));
}

//! The flags of both commands. No case gets as far as a listener.

use super::*;

fn words(line: &str) -> Vec<OsString> {
    line.split(' ').map(OsString::from).collect()
}

fn flags(line: &str) -> grpc_flags::Flags {
    let flags = parse::<grpc_flags::Flags>(grpc_grammar(), "etcd", &words(line));
    flags.unwrap().unwrap().without_empty_files()
}

#[test]
fn flags_stand_on_either_side_of_start() {
    let flags =
        flags("grpc-proxy --endpoints=a:1,b:2 --debug start --auto-tls=false --namespace n/");
    assert_eq!(flags.addresses.endpoints, ["a:1", "b:2"]);
    assert_eq!((flags.debug, flags.auto_tls, &flags.namespace[..]), (true, false, "n/"));
}

#[test]
fn unsupported_flags_are_accepted_with_their_defaults() {
    let line = "grpc-proxy start --enable-pprof=false --grpc-keepalive-interval=2h0m0s \
                --experimental-leasing-prefix= --tls-max-version=";
    assert_eq!(flags(line).check(), Ok(()));
    assert!(flags(line).warnings().is_empty());
}

#[test]
fn flags_without_effect_give_warnings() {
    for flag in
        ["--enable-pprof", "--experimental-enable-grpc-logging", "--grpc-keepalive-min-time=10s"]
    {
        let flags = flags(&format!("grpc-proxy start {flag}"));
        assert_eq!(flags.check(), Ok(()));
        assert!(flags.warnings()[0].starts_with(flag.split('=').next().unwrap()));
    }
}

#[test]
fn empty_values_count_as_not_given() {
    let flags = flags(
        "grpc-proxy start --cacert= --cert= --key= --cert-file= --key-file= --trusted-ca-file= \
         --client-crl-file= --data-dir= --self-signed-cert-validity=0 --endpoints=a:1,",
    );
    assert_eq!(flags.check(), Ok(()));
    assert!(flags.cacert.is_none() && flags.cert.is_none() && !flags.serves_tls());
    assert_eq!(flags.addresses.endpoints().unwrap(), ["a:1"]);
}

#[test]
fn wrong_flags_are_refused_by_name() {
    for (line, named) in [
        ("grpc-proxy", "requires a subcommand"),
        ("grpc-proxy start --experimental-leasing-prefix=l", "--experimental-leasing-prefix is"),
        ("grpc-proxy start --experimental-serializable-ordering", "-ordering is not supported"),
        ("grpc-proxy start --cert=c --key=", "--cert and --key"),
        ("grpc-proxy start --client-crl-file=c --trusted-ca-file=", "needs --trusted-ca-file"),
        ("grpc-proxy start --auto-tls --self-signed-cert-validity=0", "-validity above 0"),
        ("grpc-proxy start --resolver-prefix=p", "--resolver-ttl"),
        ("grpc-proxy start --cert-file=c", "--key-file"),
        ("grpc-proxy start --trusted-ca-file=ca", "--trusted-ca-file needs --cert-file"),
        ("grpc-proxy start --tls-min-version=TLS1.3", "served without TLS"),
        ("grpc-proxy start --listen-cipher-suites=a", "served without TLS"),
        ("grpc-proxy start --cacert=ca --endpoints=http://127.0.0.1:1", "has an http URL"),
        ("gateway start --trusted-ca-file=ca", "verifies only the endpoints"),
        ("grpc-proxy start --tls-min-version=TLS1.1", "--tls-min-version"),
        ("grpc-proxy start --tls-min-version=TLS1.3 --tls-max-version=TLS1.2", "is above"),
        ("grpc-proxy start --listen-addr=23790", "--listen-addr \"23790\" is not HOST:PORT"),
        ("grpc-proxy start --endpoints=http://127.0.0.1:23790", "own --listen-addr"),
        ("gateway start --listen-addr=:23791 --endpoints=127.0.0.1:23791", "own --listen-addr"),
        ("gateway start --endpoints=127.0.0.1", "\"127.0.0.1\" is not HOST:PORT"),
    ] {
        let run = if line.starts_with("gateway") { run_gateway } else { run_grpc };
        let Err(CliError::Usage(text)) = run("etcd", words(line).split_off(1)) else {
            panic!("{line}")
        };
        assert!(text.contains(named), "{line}: {text}");
    }
}

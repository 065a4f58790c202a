//! The flags of both commands. No case gets as far as a listener.

use super::*;

fn words(line: &str) -> Vec<OsString> {
    line.split(' ').map(OsString::from).collect()
}

fn flags(line: &str) -> grpc_flags::Flags {
    parse(grpc_grammar(), "etcd", &words(line)).unwrap().unwrap()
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
}

#[test]
fn wrong_flags_are_refused_by_name() {
    for (line, named) in [
        ("grpc-proxy", "requires a subcommand"),
        ("grpc-proxy start --enable-pprof", "--enable-pprof is not supported"),
        ("grpc-proxy start --experimental-leasing-prefix=l", "--experimental-leasing-prefix is"),
        ("grpc-proxy start --experimental-serializable-ordering", "-ordering is not supported"),
        ("grpc-proxy start --experimental-enable-grpc-logging", "--debug logs each call"),
        ("grpc-proxy start --grpc-keepalive-interval=1s", "--grpc-keepalive-interval is not"),
        ("grpc-proxy start --resolver-prefix=p", "--resolver-ttl"),
        ("grpc-proxy start --cert-file=c", "--key-file"),
        ("grpc-proxy start --trusted-ca-file=ca", "--trusted-ca-file needs --cert-file"),
        ("grpc-proxy start --tls-min-version=TLS1.1", "--tls-min-version"),
        ("grpc-proxy start --tls-min-version=TLS1.3 --tls-max-version=TLS1.2", "is above"),
        ("grpc-proxy start --listen-addr=23790", "--listen-addr \"23790\" is not HOST:PORT"),
        ("grpc-proxy start --endpoints=http://127.0.0.1:23790", "own --listen-addr"),
        ("gateway start --listen-addr=:23791 --endpoints=127.0.0.1:23791", "own --listen-addr"),
        ("gateway start --endpoints=127.0.0.1", "\"127.0.0.1\" is not HOST:PORT"),
    ] {
        let Err(CliError::Usage(text)) = run("etcd", &words(line)) else { panic!("{line}") };
        assert!(text.contains(named), "{line}: {text}");
    }
}

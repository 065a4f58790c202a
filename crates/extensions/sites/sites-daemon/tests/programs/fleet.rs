//! A parent of three members, each of which shows its site's health.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use quorate_test_support::wait_for;

use crate::process::{
    Program, cluster, cluster_flag, ctl, ctl_at_last, free_ports, local_url, quorate,
};

fn until_printed(port: u16, line: &str, wanted: &str) {
    wait_for(|| {
        let printed = ctl(&local_url(port), &line.split(' ').collect::<Vec<_>>())?;
        if printed.contains(wanted) { Ok(()) } else { Err(format!("{line}: {printed}")) }
    });
}

fn until_served(port: u16, path: &str, wanted: &str) {
    let get = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        write!(stream, "GET {path} HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: close\r\n\r\n")?;
        let mut page = String::new();
        stream.read_to_string(&mut page).map(|_| page)
    };
    wait_for(|| match get() {
        Ok(page) if page.contains(wanted) => Ok(()),
        _ => Err(format!("{path} lacks {wanted}")),
    });
}

#[test]
fn every_member_of_the_parent_shows_the_alarm_of_a_site_also_after_a_restart() {
    let home = tempfile::tempdir().unwrap();
    let members = ["a", "b", "c"].map(|name| (name, free_ports()));
    let ports = members.map(|(_, port)| port);
    let start_parent = || {
        members.map(|(name, port)| Program::server(home.path(), name, port, &cluster_flag(members)))
    };
    let parent = start_parent();
    let urls = ports.map(local_url).join(",");
    let flags = format!("--site-parent=shop={urls} --quota-backend-bytes=100000");
    let (site, shop) = cluster(home.path(), &["shop"], |_| flags.clone());
    for port in ports {
        until_printed(port, "site list -w json", r#""not_added":["shop"]"#);
        let list = ["ctl", "--endpoints", &local_url(port), "site", "list"];
        wait_for(|| {
            let listed = quorate().args(list).output().unwrap();
            assert!(listed.stdout.is_empty(), "{listed:?}");
            let warns =
                String::from_utf8_lossy(&listed.stderr).contains("not-added (site-refused)");
            if warns { Ok(()) } else { Err(format!("{listed:?}")) }
        });
    }
    ctl_at_last(&urls, &["site", "add", "shop", "--insecure"]);
    ctl_at_last(&urls, &["site", "grant", "/shop/", "shop"]);
    // The site stays nearly full once it has delivered its backlog, so the alarm does not clear.
    let value = "v".repeat(95_000);
    wait_for(|| {
        let put = quorate().args(["ctl", "--endpoints", &shop, "put", "/shop/k", &value]).output();
        let alarms = ctl(&shop, &["alarm", "list"])?;
        if alarms.contains("NOSPACE") { Ok(()) } else { Err(format!("{put:?}")) }
    });
    let shows_alarm = |port| {
        until_printed(port, "site list", "quota-alarm");
        let series =
            r#"quorate_site_findings{code="quota-alarm",severity="critical",site="shop"} 1"#;
        until_served(port, "/metrics", series);
    };
    ports.into_iter().for_each(shows_alarm);
    // Only a doctor without a critical finding succeeds.
    until_printed(ports[0], "doctor", "shop (quota-alarm");
    until_served(ports[0], "/readyz", "200 OK");

    drop((site, parent));
    let _parent = start_parent();
    ports.into_iter().for_each(shows_alarm);
    until_printed(ports[1], "site list", "backlog unknown (last ");
}

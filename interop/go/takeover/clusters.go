package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quorate/interop/cluster"
)

const (
	stopHook = `[ ! -e "$SOURCE_NAME.pid" ] || { kill -9 "$(cat "$SOURCE_NAME.pid")"; rm "$SOURCE_NAME.pid"; }`
	// The file of arguments has one on each line, and none with a space.
	startHook = `[ -e "$SOURCE_NAME.pid" ] || { $(cat "$SOURCE_NAME.args") >> "$SOURCE_NAME.log" 2>&1 & echo $! > "$SOURCE_NAME.pid"; }`
)

// trial is the two clusters. The source's members are started and stopped only by the hooks.
type trial struct {
	source, standby *cluster.Cluster
	scheme          string
	tls             *tls.Config
	// user is `NAME:PASSWORD` once authentication is on.
	user     string
	sourceID uint64
}

func prepare() *trial {
	must(os.Chdir(*dir))
	must(os.Mkdir("standby", 0o700))
	must(os.WriteFile("credentials", []byte("root:secret"), 0o600))
	t := &trial{source: cluster.New("", *dir, *port), standby: cluster.New(*binary, filepath.Join(*dir, "standby"), *port+6), scheme: "http://"}
	for _, line := range []string{
		"-subj /CN=ca -keyout ca.key -out ca.pem",
		"-subj /CN=host -keyout host.key -out host.pem -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
	} {
		must(exec.Command("openssl", strings.Fields("req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 "+line)...).Run())
	}
	if *usesTLS {
		t.scheme, t.tls = "https://", hostTLS()
	}
	return t
}

func hostTLS() *tls.Config {
	config, err := transport.TLSInfo{CertFile: "host.pem", KeyFile: "host.key", TrustedCAFile: "ca.pem"}.ClientConfig()
	must(err)
	return config
}

// files are the flags of TLS with this prefix, if TLS is on.
func files(prefix string) []string {
	if !*usesTLS {
		return nil
	}
	return strings.Fields(fmt.Sprintf("--%scert-file=host.pem --%[1]skey-file=host.key --%[1]strusted-ca-file=ca.pem", prefix))
}

func (t *trial) urls(c *cluster.Cluster) (urls []string) {
	for _, member := range c.Members {
		urls = append(urls, t.scheme+member.Client)
	}
	return urls
}

func (t *trial) start() {
	var learner []string
	for i, member := range t.source.Members {
		own := t.standby.Members[i]
		common := append(files(""), "--bcrypt-cost=4", "--strict-reconfig-check=false", fmt.Sprint("--client-cert-auth=", *usesTLS))
		program, follows := []string{*binary, "server"}, []string{"--standby-of-quorate", strings.Join(t.urls(t.source), ","), "--standby-credentials-file=credentials"}
		if *etcd != "" {
			learner = append(learner, fmt.Sprintf("%s127.0.0.1:%d", t.scheme, *port+12+i))
			program, follows = []string{*etcd}, []string{"--standby-of-etcd", strings.Replace(member.Peer, "http://", t.scheme, 1), "--standby-listen-peer-url", learner[i]}
			if *asClient {
				follows = append(follows, "--standby-etcd-client-urls", t.scheme+member.Client, "--standby-credentials-file=credentials")
			}
		}
		line := strings.Join(slices.Concat(program, member.Args, common, files("peer-")), "\n")
		must(os.WriteFile(member.Name+".args", []byte(strings.ReplaceAll(line, "http://", t.scheme)), 0o600))
		own.Args = slices.Concat([]string{"server"}, own.Args, common, follows, files("standby-"),
			[]string{"--listen-client-urls", t.scheme + own.Client, "--advertise-client-urls", t.scheme + own.Client, "--listen-takeover-urls", t.scheme + member.Client})
	}
	t.hook(startHook)
	must(t.standby.StartAll())
	t.awaitSource()
	client, ctx := t.connect(t.source), context.Background()
	defer client.Close()
	if *etcd != "" && !*asClient {
		_, err := client.MemberAddAsLearner(ctx, learner)
		must(err)
	}
	if *usesAuth {
		for _, name := range []string{"root", "guest"} {
			_, err := client.UserAdd(ctx, name, "secret")
			must(err)
		}
		_, _ = client.RoleAdd(ctx, "root")
		_, err := client.UserGrantRole(ctx, "root", "root")
		must(err)
		_, err = client.AuthEnable(ctx)
		must(err)
		t.user = "root:secret"
	}
	t.awaitAgreement()
}

// stop ends all servers, and shows their logs after a failure.
func (t *trial) stop() {
	failure := recover()
	t.hook(stopHook)
	t.standby.KillAll()
	if failure != nil {
		logs, _ := exec.Command("sh", "-c", "tail -n 5 *.log $(ls -t standby/*.log | head -3) | cut -c -300").Output()
		fmt.Printf("%s", logs)
		panic(failure)
	}
}

func (t *trial) hook(script string) {
	for _, member := range t.source.Members {
		command := exec.Command("sh", "-c", script)
		command.Env = append(os.Environ(), "SOURCE_NAME="+member.Name)
		must(command.Run())
	}
}

// ctl runs a verb of `standby`, and kills it when it prints a line that begins with `last`.
func (t *trial) ctl(last string, words ...string) (said string, err error) {
	line := []string{"ctl", "--endpoints", strings.Join(t.urls(t.standby), ","), "--user", t.user, "--command-timeout=10s"}
	if *usesTLS {
		line = append(line, "--cacert=ca.pem", "--cert=host.pem", "--key=host.key")
	}
	command := exec.Command(*binary, slices.Concat(line, []string{"standby"}, words)...)
	out, err := command.StdoutPipe()
	must(err)
	command.Stderr = command.Stdout
	must(command.Start())
	began := time.Now()
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if last != "" && strings.HasPrefix(lines.Text(), last) {
			_ = command.Process.Kill()
		}
		said += fmt.Sprintf("%5d ms  %s\n", time.Since(began).Milliseconds(), lines.Text())
	}
	return said, command.Wait()
}

func (t *trial) succeeds(words ...string) string {
	said, err := t.ctl("", words...)
	check(err == nil, "%v:\n%s", words, said)
	return said
}

func (t *trial) refuses(reason string, words ...string) {
	said, err := t.ctl("", words...)
	check(err != nil && strings.Contains(said, reason), "%v:\n%s", words, said)
}

func (t *trial) awaitAgreement() {
	var said string
	defer func() { fmt.Print(said) }()
	await("agreement", func() (agrees bool) {
		var err error
		if said, err = t.ctl("", "take-over", "--dry-run"); err == nil {
			said = ""
		}
		return err == nil
	})
}

// awaitSource waits until the source, and no other cluster, accepts a write at the source's addresses.
func (t *trial) awaitSource() {
	await("a write to the source", func() bool {
		header, err := t.do(t.source, clientv3.OpPut("probe", ""))
		if err == nil && t.sourceID == 0 {
			t.sourceID = header.ClusterId
		}
		check(err != nil || header.ClusterId == t.sourceID, "the standby has accepted a write")
		return err == nil
	})
}

func (t *trial) dial(c *cluster.Cluster) (*clientv3.Client, error) {
	name, password, _ := strings.Cut(t.user, ":")
	return clientv3.New(clientv3.Config{Endpoints: t.urls(c), TLS: t.tls, Username: name, Password: password, DialTimeout: 10 * time.Second, Logger: zap.NewNop()})
}

func (t *trial) connect(c *cluster.Cluster) *clientv3.Client {
	client, err := t.dial(c)
	must(err)
	return client
}

// do makes a put or a get on a new connection to the addresses of `c`.
func (t *trial) do(c *cluster.Cluster, operation clientv3.Op) (*etcdserverpb.ResponseHeader, error) {
	client, err := t.dial(c)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	reply, err := client.Do(ctx, operation)
	switch {
	case err != nil:
		return nil, err
	case operation.IsPut():
		return reply.Put().Header, nil
	default:
		return reply.Get().Header, nil
	}
}

package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quorate/interop/cluster"
)

// memberFlags are those of kubeadm: mutual TLS on both ports, and frequent progress notifications.
const memberFlags = `--cert-file=host.pem --key-file=host.key --trusted-ca-file=ca.pem --client-cert-auth
	--peer-cert-file=host.pem --peer-key-file=host.key --peer-trusted-ca-file=ca.pem --peer-client-cert-auth
	--snapshot-count=10000 --watch-progress-notify-interval=5s`

// store is three members. One certificate serves them, and all clients that are no tenants.
type store struct {
	*cluster.Cluster
	tls     *tls.Config
	program string
}

// startStore also makes -dir the working directory.
func startStore(flags ...string) *store {
	program := must(filepath.Abs(*binary))
	succeed(os.Chdir(*dir))
	// Under this name Quorate takes etcd's flags without a command.
	succeed(os.Symlink(program, "etcd"))
	newCertificate("-subj /CN=ca -keyout ca.key -out ca.pem")
	certify("host", "/CN=host/O=system:masters")
	return startCluster(program, ".", *port, flags...)
}

// startCluster starts three members on six ports, with their files in `folder`.
func startCluster(program, folder string, port int, flags ...string) *store {
	s := &store{cluster.New("./etcd", folder, port), credentials("host"), program}
	for _, member := range s.Members {
		member.Args = strings.Fields(strings.ReplaceAll(strings.Join(member.Args, " "), "http://", "https://") + " " + memberFlags)
		member.Args = append(member.Args, flags...)
	}
	succeed(s.StartAll())
	for _, member := range s.Members {
		s.awaitRead(member)
	}
	return s
}

func newCertificate(options string) {
	succeed(exec.Command("openssl", strings.Fields("req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 "+options)...).Run())
}

// certify writes NAME.pem and NAME.key.
func certify(name, subject string) {
	newCertificate(fmt.Sprintf(`-subj %s -keyout %s.key -out %[2]s.pem -CA ca.pem -CAkey ca.key
		-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE`, subject, name))
}

func credentials(name string) *tls.Config {
	return must(transport.TLSInfo{CertFile: name + ".pem", KeyFile: name + ".key", TrustedCAFile: "ca.pem"}.ClientConfig())
}

func connectWith(identity *tls.Config, endpoints ...string) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: identity, Logger: zap.NewNop()}))
}

func (s *store) connect(endpoints ...string) *clientv3.Client {
	return connectWith(s.tls, endpoints...)
}

// stop ends a member as a supervisor does.
func (s *store) stop(member *cluster.Member) {
	succeed(member.Process.Process.Signal(syscall.SIGTERM))
	late := time.AfterFunc(patience, func() { check(false, "%s does not stop", member.Name) })
	// etcd ends by the signal, which Wait reports as an error.
	_ = member.Process.Wait()
	late.Stop()
	member.Process = nil
}

func (s *store) start(member *cluster.Member) {
	succeed(s.Start(member))
	s.awaitRead(member)
}

// awaitRead waits until the member has applied all that was committed before.
func (s *store) awaitRead(member *cluster.Member) {
	client := s.connect(member.Client)
	defer client.Close()
	await("a read at "+member.Name, attempt(func(ctx context.Context) error {
		_, err := client.Get(ctx, "probe")
		return err
	}))
}

// attempt makes a condition of a request: that it succeeds in time.
func attempt(request func(context.Context) error) func() bool {
	return func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		return request(ctx) == nil
	}
}

// ignoreCompacted accepts a compaction that an earlier attempt has applied.
func ignoreCompacted(err error) error {
	if errors.Is(err, rpctypes.ErrCompacted) {
		return nil
	}
	return err
}

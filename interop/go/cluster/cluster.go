// Package cluster runs three servers that take etcd's flags, on loopback.
package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Member is one server process and its directory.
type Member struct {
	Name     string
	Client   string
	Peer     string
	Args     []string
	dir      string
	Process  *exec.Cmd
	launched int
	// Lives rises when the process starts and when it is killed: it is odd and unchanged over a request that a living member answered.
	Lives atomic.Int64
}

// Cluster is three servers on loopback.
type Cluster struct {
	binary  string
	Members []*Member
}

// New prepares three members on six ports, and starts none.
func New(binary, dir string, port int) *Cluster {
	c := &Cluster{binary: binary}
	var initial []string
	for i := range 3 {
		m := &Member{Name: fmt.Sprintf("n%d", i), Client: fmt.Sprintf("127.0.0.1:%d", port+2*i), Peer: fmt.Sprintf("http://127.0.0.1:%d", port+2*i+1)}
		m.dir = filepath.Join(dir, m.Name)
		initial = append(initial, m.Name+"="+m.Peer)
		c.Members = append(c.Members, m)
	}
	for _, m := range c.Members {
		m.Args = []string{
			"--name", m.Name, "--data-dir", m.dir,
			"--listen-client-urls", "http://" + m.Client, "--advertise-client-urls", "http://" + m.Client,
			"--listen-peer-urls", m.Peer, "--initial-advertise-peer-urls", m.Peer,
			"--initial-cluster", strings.Join(initial, ","), "--initial-cluster-state", "new", "--initial-cluster-token", "kill",
		}
	}
	return c
}

func (c *Cluster) Endpoints() []string {
	var all []string
	for _, m := range c.Members {
		all = append(all, m.Client)
	}
	return all
}

// Start runs a member; its output goes to a file beside its directory.
func (c *Cluster) Start(m *Member) error {
	m.launched++
	log, err := os.Create(fmt.Sprintf("%s.%d.log", m.dir, m.launched))
	if err != nil {
		return err
	}
	defer log.Close()
	m.Process = exec.Command(c.binary, m.Args...)
	m.Process.Stdout, m.Process.Stderr = log, log
	m.Process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := m.Process.Start(); err != nil {
		return err
	}
	m.Lives.Add(1)
	return nil
}

func (c *Cluster) StartAll() error {
	for _, m := range c.Members {
		if err := c.Start(m); err != nil {
			return err
		}
	}
	return nil
}

// Kill ends a member as kill -9 does and waits until it is gone.
func (m *Member) Kill() {
	if m.Process == nil {
		return
	}
	m.Strike()
	_ = m.Process.Wait()
	m.Process = nil
}

// Strike sends the kill and does not wait.
func (m *Member) Strike() {
	if m.Lives.Load()%2 == 1 {
		m.Lives.Add(1)
	}
	_ = m.Process.Process.Kill()
}

func (c *Cluster) KillAll() {
	for _, m := range c.Members {
		if m.Process != nil {
			m.Strike()
		}
	}
	for _, m := range c.Members {
		m.Kill()
	}
}

// Leader finds who leads, or nil.
func (c *Cluster) Leader(client *clientv3.Client) *Member {
	for _, m := range c.Members {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		status, err := client.Status(ctx, m.Client)
		cancel()
		if err == nil && status.Leader == status.Header.MemberId {
			return m
		}
	}
	return nil
}

// Connect makes a client that logs nothing.
func Connect(endpoints ...string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: 2 * time.Second, Logger: zap.NewNop()})
}

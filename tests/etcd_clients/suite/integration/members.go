// Real clusters for the tests of members. Each member is the program RAFTKV, started as etcd.
package integration

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/pkg/types"
)

// The test for which a member was made, and the flags that Launch passes to it.
type launch struct {
	t     testing.TB
	flags []string
}

var launches = map[*member]launch{}

// The tests have a network of their own, so all ports are free.
func peerURL(number int) string { return fmt.Sprint("http://127.0.0.1:", 2380+10*number) }

func newMember(t testing.TB, number int, peer string, formation ...string) *member {
	m := &member{grpcAddr: fmt.Sprint("http://127.0.0.1:", 2379+10*number)}
	m.Name, m.PeerURLs = fmt.Sprint("m", number), types.MustNewURLs([]string{peer})
	launches[m] = launch{t, append(formation, "--name="+m.Name, "--data-dir="+t.TempDir(),
		"--listen-client-urls="+m.grpcAddr, "--advertise-client-urls="+m.grpcAddr,
		"--listen-peer-urls="+peer, "--initial-advertise-peer-urls="+peer)}
	return m
}

func newClusterOfMembers(t testing.TB, cfg *ClusterConfig) *ClusterV3 {
	all := &ClusterV3{cluster: &cluster{cfg: cfg}}
	var founders []string
	for number := 0; number < cfg.Size; number++ {
		founders = append(founders, fmt.Sprintf("m%d=%s", number, peerURL(number)))
	}
	for number := 0; number < cfg.Size; number++ {
		m := newMember(t, number, peerURL(number), "--initial-cluster="+strings.Join(founders, ","))
		if err := m.Launch(); err != nil {
			t.Fatal(err)
		}
		all.Members = append(all.Members, m)
	}
	for _, m := range all.Members {
		<-m.ReadyNotify()
		client, err := NewClientV3(m)
		if err != nil {
			t.Fatal(err)
		}
		all.clients = append(all.clients, client)
	}
	return all
}

func (m *member) Launch() error {
	program := exec.Command(os.Getenv("RAFTKV"), launches[m].flags...)
	program.Args[0], program.Env, program.Stderr = "etcd", []string{}, os.Stderr
	program.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := program.Start(); err != nil {
		return err
	}
	launches[m].t.Cleanup(func() { program.Process.Kill(); program.Wait() })
	return nil
}

// ReadyNotify returns once the member passes its health check.
func (m *member) ReadyNotify() <-chan struct{} {
	for exec.Command("curl", "--silent", "--fail", m.grpcAddr+"/health").Run() != nil {
		time.Sleep(100 * time.Millisecond)
	}
	ready := make(chan struct{})
	close(ready)
	return ready
}

func (c *ClusterV3) MustNewMember(t testing.TB, added *clientv3.MemberAddResponse) *member {
	number := len(c.Members)
	// etcd demands the complete list, and its own helper passes it.
	listed := fmt.Sprintf("--initial-cluster=m%d=%s", number, added.Member.PeerURLs[0])
	for _, other := range c.Members {
		listed += fmt.Sprintf(",%s=%s", other.Name, other.PeerURLs[0].String())
	}
	return newMember(t, number, added.Member.PeerURLs[0], listed, "--initial-cluster-state=existing")
}

func (c *ClusterV3) AddAndLaunchLearnerMember(t testing.TB) {
	added, err := c.Client(0).MemberAddAsLearner(context.Background(), []string{peerURL(len(c.Members))})
	if err != nil {
		t.Fatal(err)
	}
	m := c.MustNewMember(t, added)
	if err := m.Launch(); err != nil {
		t.Fatal(err)
	}
	c.Members = append(c.Members, m)
	<-m.ReadyNotify()
}

func (c *ClusterV3) WaitLeader(t testing.TB) int {
	for os.Getenv("KV_MEMBERS") != "" {
		for number, client := range c.clients {
			status, err := client.Status(context.Background(), c.Members[number].grpcAddr)
			if err == nil && status.Leader == status.Header.MemberId {
				return number
			}
		}
	}
	return 0
}

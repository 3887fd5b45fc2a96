// Runs etcd's integration tests against a server process instead of an embedded etcd.
//
// suites.py adds this file to a copy of etcd's package `integration`, and renames the methods that it replaces. All
// members of a cluster are relays to one server, so the tests can still drop and pause their connections.

package integration

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

type server struct {
	address     string
	arguments   []string
	memberCount int
	process     *exec.Cmd
}

var servers sync.Map // By member.

func serverOf(m *member) *server {
	found, _ := servers.Load(m)
	return found.(*server)
}

func (c *cluster) Launch(t testing.TB) {
	directory, err := os.MkdirTemp(".", "data")
	if err != nil {
		t.Fatal(err)
	}
	command := strings.ReplaceAll(os.Getenv("SERVER_COMMAND"), "DATA_DIR", directory)
	if c.cfg.MaxTxnOps > 0 {
		command += fmt.Sprintf(" %smax-txn-ops %d", os.Getenv("SERVER_FLAG_PREFIX"), c.cfg.MaxTxnOps)
	}
	if c.cfg.MaxRequestBytes > 0 {
		command += fmt.Sprintf(" %smax-request-bytes %d", os.Getenv("SERVER_FLAG_PREFIX"), c.cfg.MaxRequestBytes)
	}
	s := &server{address: os.Getenv("SERVER_ADDRESS"), arguments: strings.Fields(command), memberCount: len(c.Members)}
	for _, m := range c.Members {
		servers.Store(m, s)
		if err := m.Launch(); err != nil {
			t.Fatal(err)
		}
	}
}

func (c *cluster) waitLeader(t testing.TB, members []*member) int { return 0 }

func (s *server) start() error {
	s.process = exec.Command(s.arguments[0], s.arguments[1:]...)
	s.process.Stderr = os.Stderr
	s.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := s.process.Start(); err != nil {
		return err
	}
	// The tests have short timeouts, which the first election must not use up.
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if s.serves() {
			return nil
		}
	}
	return fmt.Errorf("%s does not serve requests", s.arguments[0])
}

func (s *server) serves() bool {
	connection, err := net.Dial("tcp", s.address)
	if err != nil {
		return false
	}
	defer connection.Close()
	body := `{"key":"AA=="}`
	fmt.Fprintf(connection, "POST /v3/kv/range HTTP/1.0\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
	response, _ := io.ReadAll(connection)
	return strings.Contains(string(response), " 200 OK")
}

func (m *member) Launch() error {
	s := serverOf(m)
	if s.process == nil {
		if err := s.start(); err != nil {
			return err
		}
	}
	go relay(m.grpcListener, s.address)
	return nil
}

func relay(listener net.Listener, address string) {
	pipe := func(to, from net.Conn) {
		io.Copy(to, from)
		to.Close()
		from.Close()
	}
	for {
		client, err := listener.Accept()
		if err != nil {
			return
		}
		server, err := net.Dial("tcp", address)
		if err != nil {
			client.Close()
			continue
		}
		go pipe(client, server)
		go pipe(server, client)
	}
}

func (m *member) Stop(t testing.TB) {
	if serverOf(m).memberCount > 1 {
		t.Skip("the test stops one of several members")
	}
	m.Close()
}

var closing sync.Mutex

func (m *member) Close() {
	closing.Lock()
	defer closing.Unlock()
	if m.grpcBridge != nil {
		m.grpcBridge.Close()
		m.grpcBridge = nil
		m.grpcListener.Close()
	}
	for _, listener := range append(m.PeerListeners, m.ClientListeners...) {
		listener.Close()
	}
	if s := serverOf(m); s.process != nil {
		s.process.Process.Kill()
		s.process.Wait()
		s.process = nil
	}
}

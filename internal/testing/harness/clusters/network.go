package clusters

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// A network has a TCP proxy before each node of a replica set. Nodes are named by their ports.
type network struct {
	mu        sync.Mutex
	changed   *sync.Cond
	nodes     map[string]bool
	isolated  string // the node that is cut off from the others, or empty
	isRefused bool   // its connections to them are closed, instead of held up
	links     map[*link]bool
}

// A link is one connection through a proxy.
type link struct {
	from, to       string // from is empty for a client
	caller, server net.Conn
}

func (l *link) close() {
	_ = l.caller.Close()
	_ = l.server.Close()
}

func newNetwork(t testing.TB) *network {
	n := &network{nodes: map[string]bool{}, links: map[*link]bool{}}
	n.changed = sync.NewCond(&n.mu)
	t.Cleanup(n.rejoin) // the links end with the nodes
	return n
}

// addProxy returns the address of a new proxy before the node at host.
func (n *network) addProxy(t testing.TB, host string) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	n.mu.Lock()
	defer n.mu.Unlock()
	n.nodes[portOf(host)] = true
	go func() {
		for {
			caller, err := listener.Accept()
			if err != nil {
				return
			}
			go n.serve(caller, host)
		}
	}()
	return listener.Addr().String()
}

func (n *network) serve(caller net.Conn, host string) {
	server, err := net.Dial("tcp", host)
	if err != nil {
		_ = caller.Close()
		return
	}
	l := &link{to: portOf(host), caller: caller, server: server}
	defer l.close()
	hello, err := readMessage(caller)
	if err != nil {
		return
	}
	l.from = senderOf(hello)
	n.mu.Lock()
	n.links[l] = true
	n.mu.Unlock()
	go n.forward(l, caller, server)
	n.forward(l, server, io.MultiReader(bytes.NewReader(hello), caller))
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.links, l)
}

func (n *network) forward(l *link, to io.Writer, from io.Reader) {
	defer l.close()
	buffer := make([]byte, 32<<10)
	for {
		size, err := from.Read(buffer)
		if !n.awaitPassage(l) || err != nil {
			return
		}
		if _, err := to.Write(buffer[:size]); err != nil {
			return
		}
	}
}

// awaitPassage waits while the link is held up. It returns false if the link must be closed.
func (n *network) awaitPassage(l *link) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	for n.isCut(l) && !n.isRefused {
		n.changed.Wait()
	}
	return !n.isCut(l)
}

func (n *network) isCut(l *link) bool {
	return n.nodes[l.from] && (l.from == n.isolated) != (l.to == n.isolated)
}

func (n *network) isolate(host string) { n.set(portOf(host), false) }
func (n *network) refuse(host string)  { n.set(portOf(host), true) }
func (n *network) rejoin()             { n.set("", false) }

func (n *network) set(isolated string, isRefused bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.isolated = isolated
	n.isRefused = isRefused
	for l := range n.links {
		if isRefused && n.isCut(l) {
			l.close()
		}
	}
	n.changed.Broadcast()
}

// readMessage reads one message of MongoDB's protocol, which begins with its own length.
func readMessage(r io.Reader) ([]byte, error) {
	var message bytes.Buffer
	var length int32
	if err := binary.Read(io.TeeReader(r, &message), binary.LittleEndian, &length); err != nil {
		return nil, err
	}
	_, err := io.CopyN(&message, r, int64(length)-4)
	return message.Bytes(), err
}

// senderOf returns the port of the server that has sent a hello, or nothing for a client. With
// enableTestCommands, a server names itself in the string hostInfo.
func senderOf(hello []byte) string {
	const lengthBytes = 4
	_, rest, _ := bytes.Cut(hello, []byte("\x02hostInfo\x00"))
	if len(rest) < lengthBytes {
		return ""
	}
	host, _, _ := bytes.Cut(rest[lengthBytes:], []byte{0})
	return portOf(string(host))
}

func portOf(host string) string {
	_, port, _ := net.SplitHostPort(host)
	return port
}

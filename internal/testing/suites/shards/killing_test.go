//go:build unix

package shards

import (
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// A tripwire is a proxy that passes on a client's commands until one with a given name has gone
// through. It holds back the next one. A client that waits for each reply then stands still at a known point.
type tripwire struct {
	host    string
	tripped chan struct{} // is closed when a command is held back

	mu        sync.Mutex
	last      string
	hasPassed bool
	trip      func()
}

// newTripwire listens until the test ends.
func newTripwire(t *testing.T, server, last string) *tripwire {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	w := &tripwire{host: listener.Addr().String(), tripped: make(chan struct{}), last: last}
	w.trip = sync.OnceFunc(func() { close(w.tripped) })
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go w.serve(t, client, server)
		}
	}()
	return w
}

func (w *tripwire) serve(t *testing.T, client net.Conn, host string) {
	defer func() { _ = client.Close() }()
	server, err := new(net.Dialer).DialContext(t.Context(), "tcp", host)
	if err != nil {
		return
	}
	defer func() { _ = server.Close() }()
	go func() { _, _ = io.Copy(client, server) }()
	for {
		message, err := readMessage(client)
		if err != nil {
			return
		}
		if w.lets(commandOf(message)) {
			_, _ = server.Write(message) // after an error the client gets no reply
		}
	}
}

func (w *tripwire) lets(command string) bool {
	if command == "" || slices.Contains(housekeeping, command) {
		return true
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.hasPassed {
		w.trip()
		return false
	}
	w.hasPassed = command == w.last
	return true
}

// readMessage reads a message of MongoDB's wire protocol, which begins with its length.
func readMessage(r io.Reader) ([]byte, error) {
	var length [4]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return nil, err
	}
	message := make([]byte, binary.LittleEndian.Uint32(length[:]))
	copy(message, length[:])
	_, err := io.ReadFull(r, message[len(length):])
	return message, err
}

// commandOf returns the name of the command in an OP_MSG, or "" for a handshake.
func commandOf(message []byte) string {
	const opMsg, opCodeAt, bodyAt = 2013, 12, 21 // the driver sends the body as the first section
	if binary.LittleEndian.Uint32(message[opCodeAt:]) != opMsg {
		return ""
	}
	return bson.Raw(message[bodyAt:]).Index(0).Key()
}

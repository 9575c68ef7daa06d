package servers

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"time"
)

// Ports are below the range that systems use for outgoing connections. So no other
// program takes the port while a server restarts.
const (
	lowestPort  = 20_000
	highestPort = 32_000
)

func localAddress(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

// givenPorts has the ports that freePort has returned. Nothing listens on the port of a
// server that is starting or has crashed, but the port is not free.
var givenPorts sync.Map

// freePorts returns n different free ports.
func freePorts(n int) ([]int, error) {
	ports := make([]int, n)
	for i := range ports {
		port, err := freePort()
		if err != nil {
			return nil, err
		}
		ports[i] = port
	}
	return ports, nil
}

// freePort returns a port of 127.0.0.1 on which nothing listens.
func freePort() (int, error) {
	var failed error
	for range 100 {
		port := lowestPort + rand.IntN(highestPort-lowestPort)
		_, isGiven := givenPorts.LoadOrStore(port, true)
		if isGiven {
			continue
		}
		l, err := net.Listen("tcp", localAddress(port))
		if err == nil {
			return port, l.Close()
		}
		failed = err
	}
	return 0, errors.Join(errors.New("no free port"), failed)
}

// exchange sends a request to the port, and returns the first n bytes of the answer.
func exchange(ctx context.Context, port int, request []byte, n int) ([]byte, error) {
	var d net.Dialer
	c, err := d.DialContext(ctx, "tcp", localAddress(port))
	if err != nil {
		return nil, err
	}
	defer c.Close() //nolint:errcheck // nothing was written that could be lost
	if err := c.SetDeadline(time.Now().Add(5 * time.Second)); err != nil {
		return nil, err
	}
	if _, err := c.Write(request); err != nil {
		return nil, err
	}
	answer := make([]byte, n)
	_, err = io.ReadFull(c, answer)
	return answer, err
}

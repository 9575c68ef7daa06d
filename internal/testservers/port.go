package main

import (
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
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

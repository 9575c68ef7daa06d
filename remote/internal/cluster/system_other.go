//go:build unix && !linux

package cluster

import (
	"net"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

func endWithParent(*exec.Cmd) {}

// ReserveAddress returns a loopback address that is free now. Only Linux can keep it free while its server is down.
func ReserveAddress(t *testing.T) string {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, listener.Close())
	return listener.Addr().String()
}

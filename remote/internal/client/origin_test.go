package client_test

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWorkerIsListedWithItsHostAndVersions(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		require.NoError(t, ops.NameProcess(w.db, "server", "v9"))
		w.work(w.client, invoice, succeed)
		list, err := ops.ReadProcesses(t.Context(), w.db)
		require.NoError(t, err)
		require.Len(t, list.Processes, 1)
		p := list.Processes[0]
		host, err := os.Hostname()
		require.NoError(t, err)
		assert.Equal(t, filepath.Base(os.Args[0]), p.Program)
		assert.Equal(t, host, p.Host)
		assert.Equal(t, os.Getpid(), p.PID)
		assert.Equal(t, registry.OwnOrigin().Version, p.Version)
		assert.NotEmpty(t, p.Library)
		assert.NotImplements(t, (*store.Backend)(nil), w.client, "or NameProcess would take it")
	})
}

// net/http would refuse to send a request with a control character in a header.
func TestOddOriginMakesValidHeaders(t *testing.T) {
	got := wire.EncodeOrigin(registry.Origin{Program: "b\u00fccher\r\nshop", Host: " a\x00b\n"})
	assert.Equal(t, http.Header{"Countersign-Program": {"b?cher??shop"}, "Countersign-Host": {"a?b"}}, got)
}

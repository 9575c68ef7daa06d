package main

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCallWithAWrongPathIsRefused(t *testing.T) {
	t.Parallel()
	db := memory.New()
	defer db.Close()
	anybody := func(*http.Request) (remote.Caller, error) { return remote.Caller{Name: "ann"}, nil }
	_, handler, err := remote.NewHandler(db, remote.Options{Authenticate: anybody})
	require.NoError(t, err)
	defer handler.Close()
	w := httptest.NewRecorder()
	refuseUnknownCalls(handler)(w, httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/countersign.Store/ReadEvents", nil))
	assert.Equal(t, "refused", w.Header().Get("Countersign-Kind"))
}

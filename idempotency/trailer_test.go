package idempotency_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTrailersAreSentAndReplayed(t *testing.T) {
	for _, declared := range []string{"checksum, Unused", ""} {
		server := httptest.NewServer(behind(memory.New(), func(w http.ResponseWriter, _ *http.Request) {
			if declared != "" {
				w.Header().Set("Trailer", declared)
			}
			_, _ = io.WriteString(w, "body")
			w.Header().Set("Checksum", "42")
			w.Header().Set(http.TrailerPrefix+"Rows", "1")
			w.Header().Set(http.TrailerPrefix+"Set-Cookie", "secret")
		}, quiet))
		defer server.Close()
		for _, isRetry := range []bool{false, true} {
			r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, server.URL+"/orders/1", nil)
			require.NoError(t, err)
			r.Header.Set("Idempotency-Key", "key")
			response, err := server.Client().Do(r)
			require.NoError(t, err)
			_, err = io.Copy(io.Discard, response.Body)
			require.NoError(t, err)
			require.NoError(t, response.Body.Close())
			assert.Equal(t, isRetry, response.Header.Get(replayed) == "true")
			assert.Empty(t, response.Header.Get("Checksum"))
			assert.Equal(t, declared != "", response.Trailer.Get("Checksum") == "42")
			assert.Equal(t, []string{"1"}, response.Trailer["Rows"])
			assert.Equal(t, isRetry, response.Trailer.Get("Set-Cookie") == "")
		}
	}
}

package loopback_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/loopback"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// serve returns the link of a server that answers with the path of the request.
func serve(t *testing.T) *url.URL {
	t.Helper()
	server, err := loopback.Listen(t.Context(), "")
	require.NoError(t, err)
	ended := make(chan error)
	go func() {
		ended <- server.Serve(t.Context(), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprintf(w, "page %s", r.URL.Path) }))
	}()
	t.Cleanup(func() { assert.NoError(t, <-ended) })
	link, err := url.Parse(server.Link())
	require.NoError(t, err)
	return link
}

func TestOnlyTheLinkIsServed(t *testing.T) {
	link := serve(t)
	other := serve(t)
	assert.Equal(t, "127.0.0.1", link.Hostname())
	for _, c := range []struct{ name, host, path, page string }{
		{"the link", link.Host, link.Path, "page /"},
		{"a page", link.Host, link.Path + "jobs", "page /jobs"},
		{"without the last slash", link.Host, strings.TrimSuffix(link.Path, "/"), "page /"},
		{"through a tunnel", "localhost:1234", link.Path, "page /"},
		{"IPv6", "[::1]:1234", link.Path, "page /"},
		{"no token", link.Host, "/", ""},
		{"part of the token", link.Host, link.Path[:10] + "/", ""},
		{"the token of another start", link.Host, other.Path, ""},
		{"another name in Host", "shop.example:" + link.Port(), link.Path, ""},
		{"a name that begins like ours", "localhost.example", link.Path, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+link.Host+c.path, nil)
			require.NoError(t, err)
			req.Host = c.host
			res, err := http.DefaultClient.Do(req)
			require.NoError(t, err)
			defer res.Body.Close()
			body, err := io.ReadAll(res.Body)
			require.NoError(t, err)
			if c.page != "" {
				assert.Equal(t, c.page, string(body))
				return
			}
			assert.Equal(t, http.StatusForbidden, res.StatusCode)
			assert.NotContains(t, string(body), strings.Trim(link.Path, "/"))
		})
	}
}

func TestListenRefusesOtherAddresses(t *testing.T) {
	for _, address := range []string{"0.0.0.0:0", "[::]:0", "shop.example:0"} {
		_, err := loopback.Listen(t.Context(), address)
		assert.ErrorContains(t, err, "not a loopback address", address)
	}
	for _, address := range []string{":0", "localhost:0", "127.0.0.1:0"} {
		server, err := loopback.Listen(t.Context(), address)
		require.NoError(t, err)
		assert.Contains(t, server.Link(), "http://127.0.0.1:")
		require.NoError(t, server.Close())
	}
}

func TestServeEndsItsRequestsWithTheContext(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	server, err := loopback.Listen(ctx, "")
	require.NoError(t, err)
	ended := make(chan error)
	go func() {
		ended <- server.Serve(ctx, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			stop()
			<-r.Context().Done()
			w.WriteHeader(http.StatusServiceUnavailable)
		}))
	}()
	res, err := http.Get(server.Link())
	require.NoError(t, err)
	defer res.Body.Close()
	assert.Equal(t, http.StatusServiceUnavailable, res.StatusCode)
	require.NoError(t, <-ended)
}

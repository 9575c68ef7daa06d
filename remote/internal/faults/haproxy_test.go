//go:build unix

package faults

import (
	"context"
	_ "embed"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/remote/internal/cluster"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

//go:embed testdata/haproxy.cfg
var haproxySection string

// haproxyFrame has the defaults of Debian's haproxy.cfg that concern a proxy. The rest limits the process's size.
const haproxyFrame = `global
    maxconn 200
    nbthread 1
defaults
    mode http
    timeout connect 5000
    timeout client 50000
    timeout server 50000
`

func behindHAProxy(r *trial) (url string) {
	r.StartServer(1)
	return r.startHAProxy(r.Servers[0].Address, r.Servers[1].Address)
}

// startHAProxy returns the URL for the worker, which serves all protocols.
func (r *trial) startHAProxy(first, second string) (url string) {
	address := cluster.ReserveAddress(r.t)
	section := strings.NewReplacer("127.0.0.1:7411", first, "127.0.0.1:7412", second, "127.0.0.1:8080", address).Replace(haproxySection)
	file := filepath.Join(r.t.TempDir(), "haproxy.cfg")
	require.NoError(r.t, os.WriteFile(file, []byte(haproxyFrame+section), 0o600))
	r.startBalancer("haproxy", address, exec.CommandContext(r.t.Context(), *haproxyProgram, "-db", "-f", file))
	return "http://" + address
}

// awaitHAProxy returns when HAProxy has logged a change of a server's state.
func (r *trial) awaitHAProxy(change string) {
	r.await("HAProxy logs "+change, func() bool { return strings.Contains(r.balancer.Log(), change) })
}

// rollingRestartBehindHAProxy replaces one server after the other, while a handler runs.
func rollingRestartBehindHAProxy(r *trial) {
	r.startWorker(plan{URL: behindHAProxy(r), Lease: 60})
	r.hold("long")
	for i, name := range []string{"first", "second"} {
		r.StopServer(i)
		r.work("without-" + name)
		r.awaitHAProxy(name + " is DOWN")
		r.StartServer(i)
		r.awaitHAProxy(name + " is UP")
	}
	r.checkKept("long")
	r.finish("long", 1)
}

// abandonedClaim makes a claim as a worker without Attend does, whose only way to end it is to disconnect.
func abandonedClaim(r *trial) {
	url := behindHAProxy(r)
	r.startWorker(plan{URL: url, Concurrency: 1})
	r.hold("a") // so the worker claims nothing

	ctx, cancel := context.WithTimeout(r.t.Context(), 2*time.Second)
	defer cancel()
	body := strings.NewReader(`{"worker": "older", "wait": "60s"}`)
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url+"/countersign.v1.Store/ClaimOccurrences", body)
	require.NoError(r.t, err)
	request.Header = http.Header{"Authorization": {"Bearer " + cluster.Token}, "Content-Type": {"application/json"}}
	_, err = http.DefaultClient.Do(request)
	require.ErrorIs(r.t, err, context.DeadlineExceeded)

	r.watch(time.Second)
	r.record("b")
	r.watch(2 * time.Second)
	r.check(surprise, r.read("b").Epoch == 0, "the claim has outlived its connection")
	r.finish("a", 1)
	r.finish("b", 1)
}

// failedHealthChecks lets all health checks get the status 503, as during a failover of the database. HAProxy must
// keep the worker's stream, or each outage would stop all handlers.
func failedHealthChecks(r *trial) {
	var isUnhealthy atomic.Bool
	server := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: r.Servers[0].Address})
	front := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Path == "/healthz" && isUnhealthy.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		server.ServeHTTP(w, req)
	}))
	front.Config.Protocols = new(http.Protocols)
	front.Config.Protocols.SetUnencryptedHTTP2(true)
	front.Start()
	r.t.Cleanup(front.Close)
	address := front.Listener.Addr().String()
	r.startWorker(plan{URL: r.startHAProxy(address, address)})
	r.hold("long")

	isUnhealthy.Store(true)
	r.awaitHAProxy("no server available")
	r.watch(pastExpiry)
	isUnhealthy.Store(false)
	r.work("after")
	r.checkKept("long")
	r.finish("long", 1)
}

func TestReferenceHasTheConfigurationOfHAProxy(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/remote.md")
	require.NoError(t, err)
	assert.True(t, strings.Contains(string(page), "```haproxy\n"+haproxySection+"```\n"), "copy testdata/haproxy.cfg into the page")
}

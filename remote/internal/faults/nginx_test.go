//go:build unix

package faults

import (
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign/remote/internal/cluster"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

//go:embed testdata/nginx.conf
var nginxSite string

// nginxFrame has the settings of Debian's nginx.conf that concern a proxy. The others keep nginx in the foreground and in its folder.
// It has one process, as Debian's has on one core. Each further one would have its own list of failed servers, and could hide the gap.
const nginxFrame = `daemon off;
pid nginx.pid;
error_log stderr;
events { worker_connections 768; }
http {
    sendfile on;
    tcp_nopush on;
    gzip on;
    access_log access.log;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
%s
}
`

// A passing is the directive with which nginx passes calls on.
type passing int

const (
	proxyPass passing = iota
	grpcPass
)

type nginx struct {
	*cluster.Process
	url    string // for the worker
	folder string
}

// startNginx starts it with both servers behind it.
func (r *trial) startNginx(pass passing) nginx {
	r.StartServer(1)
	http1, http2, grpc := cluster.ReserveAddress(r.t), cluster.ReserveAddress(r.t), cluster.ReserveAddress(r.t)
	site := strings.NewReplacer(
		"127.0.0.1:7411", r.Servers[0].Address, "127.0.0.1:7412", r.Servers[1].Address,
		"127.0.0.1:8080", http1, "127.0.0.1:8081", http2, "127.0.0.1:8082", grpc,
	).Replace(nginxSite)
	address := http1
	switch {
	case pass == grpcPass:
		address = grpc
	case r.httpVersion == 2:
		address = http2
	}

	folder := r.t.TempDir()
	require.NoError(r.t, os.WriteFile(filepath.Join(folder, "nginx.conf"), fmt.Appendf(nil, nginxFrame, site), 0o600))
	process := r.startBalancer("nginx", address, exec.CommandContext(r.t.Context(), *nginxProgram, "-p", folder, "-c", "nginx.conf"))
	return nginx{process, "http://" + address, folder}
}

func behindNginx(pass passing) balancing {
	return func(r *trial) string { return r.startNginx(pass).url }
}

// accessLog has a line for each call that has ended.
func (n nginx) accessLog() string {
	text, _ := os.ReadFile(filepath.Join(n.folder, "access.log"))
	return string(text)
}

// rollingRestart replaces one server after the other, while handlers run. nginx avoids a server for ten seconds after it has failed to
// reach it. So when the second server stops, nginx offers none for longer than a worker trusts its last message.
func rollingRestart(pass passing) func(*trial) {
	return func(r *trial) {
		n := r.startNginx(pass)
		r.startWorker(plan{URL: n.url, Lease: 60})
		r.hold("long", "short")

		r.StopServer(0)
		for i := 0; !strings.Contains(n.Log(), r.Servers[0].Address); i++ {
			r.work(fmt.Sprint("during-", i))
		}
		r.work("between") // so the worker attends the second server
		r.StartServer(0)

		r.StopServer(1)
		r.order("short", completed)
		r.awaitEntry(completed, "short", 1)
		r.await("nginx has missed the second server", func() bool { return strings.Contains(n.Log(), r.Servers[1].Address) })
		r.StartServer(1)

		r.work("after")
		r.check(surprise, strings.Contains(n.Log(), "no live upstreams"), "nginx has always had a server")
		r.check(defect, strings.Contains(n.accessLog(), fmt.Sprint("/Attend HTTP/", r.httpVersion)), "nginx has had no such stream")
		r.checkAttempts("short", 1)
		r.checkKept("long")
		r.finish("long", 1)
	}
}

// retiredConnection makes more calls than nginx allows on one connection of HTTP/2. It then sends GOAWAY.
func retiredConnection(r *trial) {
	const keepaliveRequests = 1_000
	n := r.startNginx(proxyPass)
	r.startWorker(plan{URL: n.url, Concurrency: 2})
	r.hold("long")
	for strings.Count(n.accessLog(), "\n") < keepaliveRequests+100 {
		var job string
		for range 50 {
			job = fmt.Sprint("job-", len(r.jobs))
			r.order(job, completed)
			r.record(job)
		}
		r.awaitEnd(job)
	}
	r.checkKept("long")
	r.order("long", completed)
	for _, job := range r.jobs {
		r.checkAttempts(job, 1)
	}
}

func TestReferenceHasTheConfigurationOfNginx(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/remote.md")
	require.NoError(t, err)
	assert.True(t, strings.Contains(string(page), "```nginx\n"+nginxSite+"```\n"), "copy testdata/nginx.conf into the page")
}

package fleet

import (
	"context"
	"net/http/httptest"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
)

const (
	workersPerServer = 4
	remoteToken      = "the-token-of-the-benchmarks"
)

// remoteWorkers reach their servers on loopback. The network is between the servers and the database, so a freeze hits a server.
var remoteWorkers = workload{"remote", func(f *fleet) func(dialer) pod {
	open := onPostgres(f.b)
	workers := 0
	var url string
	return func(d dialer) pod {
		kind := defineUnlimited("job")
		if d == direct {
			db := open(d)
			return pod{enqueue: concurrently(func(ctx context.Context, it item) error {
				_, err := kind.Record(ctx, db, it, nil)
				return err
			})}
		}
		if workers%workersPerServer == 0 {
			url = serve(f, open(d))
		}
		workers++
		client := remote.NewClient(nil, url, remote.ClientOptions{Token: remoteToken})
		worker := occurrence.NewWorker(client, countersign.DefaultScope(), occurrence.WorkerOptions{Concurrency: slotsPerPod, Logger: f.logger})
		kind.Handle(worker, f.handleJob)
		return pod{run: worker.Run}
	}
}}

// serve starts a server, and returns its address.
func serve(f *fleet, db remote.Store) string {
	callers := map[string]remote.Caller{remoteToken: {
		Name:   "worker",
		Scopes: []countersign.Scope{countersign.DefaultScope()},
		Rights: []remote.Right{remote.Work, remote.Define},
	}}
	_, handler, err := remote.NewHandler(db, remote.Options{Authenticate: remote.Tokens(callers), Logger: f.logger})
	must(f.b, err)
	server := httptest.NewServer(handler)
	f.b.Cleanup(func() {
		handler.Close()
		server.Close()
	})
	return server.URL
}

// Package remote lets other processes, in any language, record and work the jobs of a store. They get the same leases and receipts,
// and need no access to the database.
//
// Start with [NewHandler], which serves a store over gRPC and JSON, and with [Tokens], which says who may call it. In Go, [NewClient]
// returns a queue that typed jobs and workers use like a database:
//
//	path, handler, err := remote.NewHandler(db, remote.Options{Authenticate: remote.Tokens(map[string]remote.Caller{
//		os.Getenv("BILLING_TOKEN"): {
//			Name:   "billing",
//			Scopes: []countersign.Scope{countersign.DefaultScope()},
//			Rights: []remote.Right{remote.Record, remote.Work, remote.Define},
//		},
//	})})
//	if err != nil {
//		return err
//	}
//	mux.Handle(path, handler)
//
//	// In another process:
//	client := remote.NewClient(nil, "https://jobs.example.com", remote.ClientOptions{Token: token})
//	worker := occurrence.NewWorker(client, countersign.DefaultScope(), occurrence.WorkerOptions{})
//
// The guide is docs/guides/remote.md. The calls are described in proto/countersign/v1/store.proto, from which you generate clients for
// other languages. The command countersign-server serves a database without any code of yours.
//
// A caller sees and changes only its own scopes, and only as far as its rights go: see [Caller]. Any server of a store can take any
// call, so several can stand behind a load balancer. If a worker's connection breaks and it does not come back, other workers get its
// jobs after five seconds.
//
// Transactions, owners and the running of flows need the database itself. A remote caller can start, signal and cancel a flow, and read
// its status and result. The server ticks the schedules for remote workers.
package remote

package main

var remotePart = part{
	name: "remote", group: timed,
	runs: []run{
		bench("bench", "RemoteWorker$", 9),
		bench("bench", "RemoteIdle$", 1),
	},
	tables: []table{{section: "Remote workers", columns: bothDatabases, rows: []row{
		onBoth("the default protocol, compared with an embedded worker", ratio, "bench/RemoteWorker/DB/default", "x-embedded"),
		onBoth("gRPC, compared with an embedded worker", ratio, "bench/RemoteWorker/DB/grpc", "x-embedded"),
		onBoth("jobs per second, with the default protocol", rate, "bench/RemoteWorker/DB/default", "jobs/s"),
		onBoth("10 idle workers", amount, "bench/RemoteIdle/DB", "statements/s-of-10"),
		onBoth("1,000 idle workers", amount, "bench/RemoteIdle/DB", "statements/s-of-1000"),
	}}},
}

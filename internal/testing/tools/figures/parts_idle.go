package main

var bothServers = []string{"Postgres", "MongoDB"}

var idlePart = part{
	name: "idle", group: counted, servers: onRAMDisk,
	runs: []run{
		bench("internal/testing/cost", "IdleLoops$", 300),
		bench("internal/testing/cost", "IdleReads$", 1),
		bench("internal/testing/cost", "IdleFleet$", 600),
	},
	tables: []table{{section: "An idle pod", columns: bothServers, rows: []row{
		idleLoop("a service with a worker, a relay and retention", "service"),
		idleLoop("a relay", "relay"),
		idleLoop("a relay, with 500 distant timers", "relay-timers"),
		idleLoop("a gate", "gate"),
		idleLoop("a gate, with 10,000 finished records", "gate-finished"),
	}}, {section: "What monitoring reads", columns: bothServers, rows: []row{
		idleRead("nothing", "nothing"),
		idleRead("10,000 sleeping flows", "flows"),
		idleRead("10,000 delayed jobs", "jobs"),
		idleRead("1,000 schedules", "schedules"),
		idleRead("1,000 tenants with one job each", "tenants"),
		idleRead("1,000 dead letters", "letters"),
	}}, {section: "Ten idle pods", columns: []string{"MB a minute"}, rows: []row{
		line("two pods report gauges, with an `Interval` of two minutes", divided(1000, "cost/IdleFleet", "fleet-kB/min")),
	}}},
}

func idleLoop(label, name string) row {
	return line(label, amount("cost/IdleLoops", "postgres-"+name+"-kB/min"), amount("cost/IdleLoops", "mongo-"+name+"-kB/min"))
}

func idleRead(label, name string) row {
	return line(label, amount("cost/IdleReads/postgres/"+name, "kB/read"), amount("cost/IdleReads/mongo/"+name, "kB/read"))
}

package main

import "slices"

// A messagePath is a line of the README's job, with its name in BenchmarkMessage.
type messagePath struct{ label, name string }

var (
	sqliteTyped      = messagePath{"SQLite, typed job", "sqlite-typed"}
	pgxTyped         = messagePath{"pgx, typed job", "pgx-typed"}
	pgxTypedWithWait = messagePath{"pgx, typed job, 1 ms away", "pgx-typed+1ms"}

	pathsOnSQLite  = []messagePath{{"SQLite, `tx.Record`", "sqlite-record"}, sqliteTyped}
	pathsOnServers = []messagePath{
		{"pgx, `tx.Record`", "pgx-record"},
		pgxTyped,
		{"pgx, typed job with an id", "pgx-id"},
		{"pgx, typed job after a read", "pgx-read"},
		{"pgx, typed job with telemetry", "pgx-telemetry"},
		pgxTypedWithWait,
		{"pgx, a duplicate", "pgx-duplicate"},
		{"pgx, `relay.Send`", "pgx-send"},
		{"`database/sql`, typed job", "sql"},
		{"GORM's `tx.DB`, typed job", "gorm-tx"},
		{"GORM's plugin, typed job", "gorm-plugin"},
	}

	byCallers      = []string{"1 caller", "16 callers"}
	answeredTable  = messageTable("Answered", "answered", slices.Concat(pathsOnSQLite, pathsOnServers)...)
	completedTable = messageTable("Completed", "completed", sqliteTyped, pgxTyped, pgxTypedWithWait)
)

func messageTable(section, end string, paths ...messagePath) table {
	t := table{section: section, columns: byCallers}
	for _, p := range paths {
		benchmark := "bench/Message/" + end + "/" + p.name
		t.rows = append(t.rows, line(p.label, ratio(benchmark+"/callers=1", "x-peer"), ratio(benchmark+"/callers=16", "x-peer")))
	}
	return t
}

func roundTripsTable() table {
	t := table{section: "Answered", columns: []string{"round trips"}}
	for _, p := range pathsOnServers {
		benchmark := "bench/RoundTrips/" + p.name
		t.rows = append(t.rows, line(p.label, text("%s : %s", tenths(benchmark, "trips"), tenths(benchmark, "peer-trips"))))
	}
	return t
}

func latency(benchmark, unit string) cell {
	return text("%s ms (River %s)", amount(benchmark, unit), amount(benchmark, "peer-"+unit))
}

var messagesPart = part{
	name: "messages", group: timed,
	runs: []run{bench("bench", "Message$", 15).with("-test.skip=././mongo"), bench("bench", "Latency$", 10)},
	tables: []table{
		answeredTable,
		completedTable,
		{section: "Latency", columns: []string{"SQLite", "Postgres"}, rows: []row{
			line("messages per second", rate("bench/Latency/sqlite-typed", "messages/s"), rate("bench/Latency/pgx-typed", "messages/s")),
			line("median", latency("bench/Latency/sqlite-typed", "ms-p50"), latency("bench/Latency/pgx-typed", "ms-p50")),
			line("99th percentile", latency("bench/Latency/sqlite-typed", "ms-p99"), latency("bench/Latency/pgx-typed", "ms-p99")),
		}},
	},
}

var oncePart = part{
	name: "once", group: timed,
	runs: []run{
		bench("store/sqlite", "Once$", 4000),
		bench("store/postgres", "Once$", 8000),
		bench("bench", "Gate$", 3000).repeated(3),
	},
	tables: []table{{section: "A message that is handled once", columns: bothDatabases, rows: []row{
		onBoth("`once.Do`, compared with `db.InTx`", ratio, "DB/Once/transaction=InTx", "x-floor"),
		onBoth("`once.Do`, compared with a transaction of `database/sql` or pgx", ratio, "DB/Once/transaction=bare", "x-floor"),
		onBoth("a gate, compared with an acknowledgment without evidence", ratio, "bench/Gate/DB", "x-bare"),
	}}},
}

// brokersPart also runs Kafka and SQS on the memory store, which comes first and warms their JVMs up.
var brokersPart = part{
	name: "brokers", group: timed, servers: []string{"-tmpfs", "-brokers"},
	runs: []run{
		bench("brokers/natsjetstream", "Once$/sqlite|Once$/postgres", 1),
		bench("brokers/kafka", "Once$", 1),
		bench("brokers/rabbitmq", "Once$/sqlite|Once$/postgres", 1),
		bench("brokers/sqs", "Once$", 2).with("-test.short"),
		bench("brokers/pubsub", "Once$/sqlite|Once$/postgres", 1),
		bench("brokers/watermill", "Once$/sqlite|Once$/postgres", 1),
	},
	tables: []table{{section: "Brokers", columns: bothDatabases, rows: []row{
		onBoth("JetStream", ratio, "natsjetstream/Once/DB", "ratio"),
		onBoth("Kafka", ratio, "kafka/Once/DB", "ratio"),
		onBoth("RabbitMQ", ratio, "rabbitmq/Once/DB", "ratio"),
		onBoth("SQS (ElasticMQ)", ratio, "sqs/Once/DB", "ratio"),
		onBoth("Pub/Sub (pstest)", ratio, "pubsub/Once/DB", "ratio"),
		onBoth("Watermill", ratio, "watermill/Once/DB", "ratio"),
	}}},
}

const (
	ourSteadyOutbox   = "bench/RelayAtRate/countersign-*"
	theirSteadyOutbox = "bench/RelayAtRate/watermill-*"
)

var outboxPart = part{
	name: "outbox", group: timed,
	runs: []run{bench("bench", "Relay$/./batch", 3), bench("bench", "RelayAtRate$", 1)},
	tables: []table{
		headlines(
			line("publish a backlog of outbox messages, each with its own key", nil, ratio("bench/Relay/keys/batch=100", "x-watermill")),
			line("the same, if a publication takes a millisecond", nil, ratio("bench/Relay/slow/batch=1000", "x-watermill")),
			line("the CPU time to send and publish such a message, at 500 a second", nil,
				quotient(medianOf(theirSteadyOutbox, "cpu-µs"), medianOf(ourSteadyOutbox, "cpu-µs"))),
			line("publish a backlog with 40 messages for each key", nil, ratio("bench/Relay/backlog/batch=100", "x-watermill")),
		),
		{section: "The outbox", columns: []string{"Postgres"}, rows: []row{
			line("publish a backlog, compared with batches of 1,000", ratio("bench/Relay/backlog/batch=1000", "x-watermill")),
			line("commit and publish at the same time, compared with callers that write the same rows", ratio("bench/Relay/live/batch=100", "x-watermill")),
		}},
		costsOf("The outbox", []string{"countersign", "Watermill"},
			[]lifeCost{serverCost, clientCost, {label: "median time until it is published, in ms", unit: "ms-p50"}},
			ourSteadyOutbox, theirSteadyOutbox),
	},
}

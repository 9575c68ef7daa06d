package main

import "fmt"

var batchesPart = part{
	name: "batches", group: timed,
	runs: []run{bench("bench", "BatchCost$", 7), bench("bench", "Batch$", 5)},
	tables: []table{
		{section: "Batches", columns: []string{"a transaction for each message", "a batch of its own"}, rows: []row{
			batchCostLine("a row", "row"),
			batchCostLine("a row and a job", "job"),
			batchCostLine("a row and a job with an `ID`", "job-id"),
			batchCostLine("a row and an outbox message with a key", "outbox"),
		}},
		{section: "Batches", columns: []string{"SQLite", "Postgres", "MongoDB"}, rows: []row{
			batchSizeLine(10),
			batchSizeLine(500),
		}},
	},
}

func batchCostLine(label, work string) row {
	benchmark := "bench/BatchCost/" + work
	return line(label, ratioWithRange(benchmark+"/single", "x-peer"), ratioWithRange(benchmark+"/batch", "x-peer"))
}

func batchSizeLine(size int) row {
	r := line(fmt.Sprint("batches of ", size))
	for _, database := range []string{"sqlite", "postgres", "mongo"} {
		benchmark := fmt.Sprintf("bench/Batch/%s/size=%d", database, size)
		r.cells = append(r.cells, text("%s (%s)", rate(benchmark, "messages/s"), ratio(benchmark, "x-do")))
	}
	return r
}

var brokerBatchesPart = part{
	name: "broker-batches", group: timed, servers: []string{"-tmpfs", "-brokers", "-kafka3=false"},
	runs: []run{bench("brokers/kafka", "OnceAll$", 1), bench("brokers/rabbitmq", "OnceAll$", 1)},
	tables: []table{{section: "Batches from a broker", columns: bothDatabases, rows: []row{
		onBoth("Kafka, up to 50", brokerBatch, "kafka/OnceAll/DB", "50"),
		onBoth("Kafka, up to 1,000", brokerBatch, "kafka/OnceAll/DB", "1000"),
		onBoth("RabbitMQ, up to 50", brokerBatch, "rabbitmq/OnceAll/DB", "50"),
		onBoth("RabbitMQ, up to 1,000", brokerBatch, "rabbitmq/OnceAll/DB", "1000"),
	}}},
}

func brokerBatch(benchmark, size string) cell {
	return text("%s (%s)", rate(benchmark, "msgs/s-"+size), ratio(benchmark, "x-once-"+size))
}

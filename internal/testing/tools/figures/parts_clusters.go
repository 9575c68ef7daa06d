package main

var (
	onClusters = []string{"-tmpfs", "-clusters"}
	atFullSize = []string{"COUNTERSIGN_TEST_THOROUGH=1"}
)

var shardsPart = part{
	name: "shards", group: counted, servers: onClusters, isAlwaysLong: true,
	runs: []run{{
		folder: "internal/testing/suites/shards",
		flags:  "-test.v -test.run=^TestClusterShards$/^[124]$/^(records|commits|other)",
		env:    atFullSize,
	}},
	tables: []table{{section: "MongoDB shards", columns: []string{"1 shard", "2 shards", "4 shards"}, rows: []row{
		byShards("documents and writes of 1,000 messages", largestRatio, "messages", "share"),
		byShards("documents and writes of 1,000 owners", largestRatio, "owners", "share"),
		byShards("a message", tenths, "answer, new records, 1 callers", "operations"),
		byShards("an owner's first commit in a process", tenths, "owner's commit, new records, 1 callers", "operations"),
		byShards("its next commit", tenths, "owner's next commit, new records, 1 callers", "operations"),
		byShards("an append with its receipt", tenths, "append with receipt, new records, 1 callers", "operations"),
		byShards("a claim in one queue", tenths, "claim in one queue, new records, 1 callers", "operations"),
		byShards("a job of a worker that serves 34 queues", tenths, "job of a worker over 34 queues, new records", "operations"),
		byShards("a message with a follow-up job", tenths, "message with a follow-up job, 1 callers", "operations"),
		byShards("an outbox message of a relay that claims 16 owners", tenths, "owner of a relay that claims 16", "operations"),
		byShards("one second of an idle relay", tenths, "second of an idle relay", "operations"),
		byShards("with one caller", tenths, "answer, new records, 1 callers", "no-ops"),
		byShards("with 16 callers", tenths, "answer, new records, 16 callers", "no-ops"),
	}}},
}

// byShards takes the name that the test's log gives an operation.
func byShards(label string, cellOf func(name, unit string) cell, name, unit string) row {
	return line(label, cellOf("shards/1/"+name, unit), cellOf("shards/2/"+name, unit), cellOf("shards/4/"+name, unit))
}

const configServer = "first shard, which is the config server"

// failoverPart needs no quiet machine: it mostly waits for MongoDB's timeouts, and its figures are upper estimates.
var failoverPart = part{
	name: "failover", group: noGroup, servers: onClusters, isAlwaysLong: true,
	runs: []run{{folder: "internal/testing/suites/chaos", flags: "-test.v -test.run=^TestCluster -messages=2000 -all-faults", env: atFullSize}},
	tables: []table{
		{section: "MongoDB failover", columns: []string{"a new message", "an interrupted message"}, rows: []row{
			fault("a primary steps down", "step-down: second shard"),
			fault("`kill -9` of a primary", "kill -9: second shard"),
			fault("`kill -9` of the config server's primary", "kill -9: "+configServer),
			fault("a primary is cut off from its secondaries", "partition: second shard"),
			fault("a primary is frozen", "frozen primary: second shard"),
			fault("the config server's primary is frozen", "frozen primary: "+configServer),
			fault("`kill -9` of a router", "kill -9 of a router"),
			line("chunks move to another shard", nil, largest(decimals(0), "chaos/a quarter of the chunks moves*", "slowest item")),
		}},
		{section: "MongoDB failover", columns: []string{"a new message, without shards"}, rows: []row{
			line("a primary steps down", whole("chaos/step-down: replica set", "first write")),
			line("`kill -9` of a primary", whole("chaos/kill -9: replica set", "first write")),
			line("a primary is cut off from its secondaries", whole("chaos/partition: replica set", "first write")),
			line("a primary is frozen", whole("chaos/frozen primary: replica set", "first write")),
		}},
	},
}

// fault takes the name that the test's log gives a step.
func fault(label, name string) row {
	return line(label, whole("chaos/"+name, "first write"), whole("chaos/"+name, "interrupted message"))
}

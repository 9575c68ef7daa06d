package main

// mongoPart compares with plain code, because the peers have no drivers for MongoDB.
var mongoPart = part{
	name: "mongo", group: timed,
	runs: []run{
		bench("bench", "Message$/answered/mongo", 15),
		bench("bench", "Record$/mongo", 3000),
		bench("bench", "Work$/mongo", 4000).repeated(3),
		fleetRun.with("-test.bench=./mongo"),
	},
	tables: []table{
		{section: "Headline figures", columns: []string{"MongoDB"}, rows: []row{
			line("answer a message and enqueue its job, 1 caller", ratio("bench/Message/answered/mongo/callers=1", "x-peer")),
			line("the same, 16 callers", ratio("bench/Message/answered/mongo/callers=16", "x-peer")),
			line("enqueue a job, 16 callers", ratio("bench/Record/mongo", "x-plain")),
			line("work off a backlog of jobs", ratio("bench/Work/mongo", "x-plain")),
		}},
		{section: backlogTable.section, columns: backlogTable.columns, rows: []row{fleetMongo.backlog(), fleetMongoLimit.backlogEnds()}},
		{section: "A frozen pod", columns: []string{"seconds"}, rows: []row{fleetMongo.frozen(), fleetMongoLimit.frozen()}},
	},
}

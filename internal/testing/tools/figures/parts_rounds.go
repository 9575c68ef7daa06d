package main

// roundsPart has a run for each database, because 10,000 rounds take minutes. It needs no disk: the ratio is stricter without one.
var roundsPart = part{
	name: "rounds", group: timed, servers: onRAMDisk,
	runs: []run{
		bench("internal/testing/cost", "LateRound$/sqlite", 21),
		bench("internal/testing/cost", "LateRound$/postgres", 21),
		bench("internal/testing/cost", "LateRound$/mongo", 21),
	},
	tables: []table{{section: "Rounds", columns: threeDatabases, rows: []row{
		onEach("time", "cost/LateRound/DB", "x-time"),
		onEach("rows read", "cost/LateRound/DB", "x-read"),
		onEach("rows written", "cost/LateRound/DB", "x-written"),
	}}},
}

// roundsSizePart counts what the engine stores, which is the same in each database.
var roundsSizePart = part{
	name: "rounds-size", group: counted, servers: onRAMDisk,
	runs: []run{bench("internal/testing/cost", "SizeUnderRetention$/memory", 1)},
	tables: []table{{section: "Rounds", columns: []string{"in round 2,000", "in round 10,000"}, rows: []row{
		line("rows", amount(sizeUnderRetention, "rows-early"), amount(sizeUnderRetention, "rows-late")),
		line("kB of texts and values", divided(1000, sizeUnderRetention, "bytes-early"), divided(1000, sizeUnderRetention, "bytes-late")),
	}}},
}

const sizeUnderRetention = "cost/SizeUnderRetention/memory"

var replayPart = part{
	name: "replay", group: timed, servers: onRAMDisk,
	runs: []run{bench("internal/testing/cost", "Replay$/sqlite", 15)},
	tables: []table{{
		section: "Replay",
		columns: []string{"time", "compared with 3,000 steps and 3,000 unread signals", "compared with 3,000 steps alone", "each of 4,500, compared with each of 1,500"},
		rows: []row{
			replayOf("3,000 signals, taken by `Await`", "await"),
			replayOf("3,000 signals, taken by `First` of two signals and a timeout", "first"),
			replayOf("3,000 signals with distinct names, taken by `AwaitOnly`", "names"),
			replayOf("3,000 children and one `WaitEach`", "children"),
		},
	}},
}

func replayOf(label, kind string) row {
	benchmark := "cost/Replay/sqlite/" + kind
	return line(label, text("%s ms", amount(benchmark, "ms")), ratio(benchmark, "x-same-size"), ratio(benchmark, "x-steps"), ratio(benchmark, "x-each"))
}

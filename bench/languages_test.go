package bench

import (
	"database/sql"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"
)

const (
	pythonBacklog = 3_000
	nodeBacklog   = 15_000
	recordedJobs  = 2_000
	idleStarts    = 20 // for each worker and database

	// warmUpDivisor leaves the first fifth of a turn's jobs unmeasured, because the program connects and compiles meanwhile.
	warmUpDivisor = 5
)

// BenchmarkLanguagesWork compares the workers in Python and TypeScript with their peers. In each turn, one process handles a
// backlog in a new database. Run languages/install.sh first, and use -benchtime 1x.
func BenchmarkLanguagesWork(b *testing.B) {
	pythonSides := []side{
		pythonSide.with("plain", "plain"), procrastinateSide.with("plain", "plain"),
		pythonSide.with("async", "async"), procrastinateSide.with("async", "async"),
	}
	nodeSides := []side{
		typeScriptSide, graphileSide,
		graphileSide.with("small-batches", strconv.Itoa(languageConcurrency+1)), // the starting point in its documentation
		typeScriptSide.with("tuned", "500"),
		graphileSide.with("large-batches", "500"), // as in its own benchmark
	}
	inRounds(b, pythonSides, func(b *testing.B, s side) { measureWorker(b, s, scaled(pythonBacklog)) })
	inRounds(b, nodeSides, func(b *testing.B, s side) { measureWorker(b, s, scaled(nodeBacklog)) })
}

// BenchmarkLanguagesRecord compares transactions that insert a row of the caller's and a job. No worker runs, but countersign's
// server turns the rows of new_jobs into jobs meanwhile.
func BenchmarkLanguagesRecord(b *testing.B) {
	sides := []side{pythonSide, procrastinateSide, typeScriptSide, graphileSide}
	for _, callers := range []int{1, callers} {
		b.Run(fmt.Sprint("callers=", callers), func(b *testing.B) {
			inRounds(b, sides, func(b *testing.B, s side) { measureProducer(b, s, scaled(recordedJobs), callers) })
		})
	}
}

// inRounds lets the sides take turns, so that a change in the machine's speed favours none. The flag -count would run all turns of
// one side first.
func inRounds(b *testing.B, sides []side, turn func(*testing.B, side)) {
	rounds := 3
	if testing.Short() {
		rounds = 1
	}
	for round := range rounds {
		for _, s := range sides {
			b.Run(fmt.Sprintf("%s/round=%d", s.name, round+1), func(b *testing.B) { turn(b, s) })
		}
	}
}

// measureWorker measures until the last completion is committed.
func measureWorker(b *testing.B, s side, jobs int) {
	at := openPostgresSite(b, s)
	at.exec(b, s.library.insert, 0, jobs-1)
	at.awaitJobs(b, jobs)
	at.exec(b, "VACUUM ANALYSE")
	worker := at.startWorker(b)
	worker.await(b, jobs/warmUpDivisor)
	first := readUsage(b, at, worker)
	worker.await(b, jobs)
	at.awaitCompletions(b)
	last := readUsage(b, at, worker)
	worker.finish(b, jobs)
	reportUsage(b, worker, first, last)
}

// measureProducer measures the rate until the last commit, and the processor time until the last row has become a job.
func measureProducer(b *testing.B, s side, jobs, callers int) {
	at := openPostgresSite(b, s)
	at.exec(b, "CREATE TABLE orders (id integer PRIMARY KEY)")
	producer := startTally(at.start(b, "record", strconv.Itoa(jobs), strconv.Itoa(callers)))
	producer.await(b, jobs/warmUpDivisor)
	first := readUsage(b, at, producer)
	producer.await(b, jobs)
	at.awaitJobs(b, jobs)
	last := readUsage(b, at, producer)
	producer.finish(b, jobs)
	last.at = producer.latest()
	reportUsage(b, producer, first, last)
}

// A usage is the processor time that each process has used until some moment.
type usage struct {
	at                        time.Time
	program, server, postgres time.Duration
}

func readUsage(b *testing.B, at *site, t *tally) usage {
	b.Helper()
	u := usage{at: time.Now(), program: t.program.processorTime(b)}
	if at.server != nil {
		u.server = at.server.processorTime(b)
	}
	var err error
	u.postgres, err = at.postgres.ServerTime()
	must(b, err)
	return u
}

func reportUsage(b *testing.B, t *tally, first, last usage) {
	jobs := float64(t.countAfter(first.at))
	if jobs == 0 && !testing.Short() {
		b.Fatal("all jobs were done before the measurement began")
	}
	jobs = max(jobs, 1)
	perJob := func(used time.Duration) float64 { return float64(used.Microseconds()) / jobs }
	program := perJob(last.program - first.program)
	server := perJob(last.server - first.server)
	postgres := perJob(last.postgres - first.postgres)
	b.ReportMetric(0, "ns/op") // it would count the preparation
	b.ReportMetric(jobs/last.at.Sub(first.at).Abs().Seconds(), "jobs/s")
	b.ReportMetric(program, "program-µs")
	b.ReportMetric(server, "server-µs")
	b.ReportMetric(postgres, "postgres-µs")
	b.ReportMetric(program+server+postgres, "total-µs")
}

// BenchmarkLanguagesStart measures the time from the commit of a job by SQL until its handler starts, on an idle system. It fails
// if one of countersign's jobs needs a second.
func BenchmarkLanguagesStart(b *testing.B) {
	ourSides := []side{pythonSide.with("plain", "plain"), typeScriptSide}
	for _, s := range append(ourSides, procrastinateSide.with("plain", "plain"), graphileSide) {
		b.Run("postgres/"+s.name, func(b *testing.B) {
			at := openPostgresSite(b, s)
			timeStarts(b, at, func(number int) { at.exec(b, s.library.insert, number, number) })
		})
	}
	for _, s := range ourSides {
		b.Run("sqlite/"+s.name, func(b *testing.B) {
			file := filepath.Join(b.TempDir(), "shop.db")
			at := newSite(s, file)
			at.serve(b, file)
			db, err := sql.Open("sqlite", file+"?_pragma=busy_timeout(5000)")
			must(b, err)
			defer db.Close()
			timeStarts(b, at, func(number int) {
				const insert = `INSERT INTO countersign_new_jobs (kind, payload) VALUES ('job', json_object('number', ?))`
				_, err := db.ExecContext(b.Context(), insert, number)
				must(b, err)
			})
		})
	}
}

// timeStarts counts from before each insert, which commits by itself.
func timeStarts(b *testing.B, at *site, insert func(number int)) {
	const serverPoll = 250 * time.Millisecond
	worker := at.startWorker(b)
	insert(0) // its start shows that the worker is ready
	worker.await(b, 1)
	time.Sleep(scaled(time.Second))
	starts := scaled(idleStarts)
	var delays []float64
	for i, step := range rand.Perm(starts) {
		// Each job starts just after a poll. So these pauses spread the inserts evenly over the time between two polls.
		time.Sleep(serverPoll * time.Duration(step) / time.Duration(starts))
		number := i + 1
		began := time.Now()
		insert(number)
		worker.await(b, number+1)
		delays = append(delays, 1000*worker.timeOf(number).Sub(began).Seconds())
	}
	worker.finish(b, starts+1)
	longest := slices.Max(delays)
	if at.server != nil && longest >= 1000 {
		b.Errorf("a job has started only after %.0f ms", longest)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median(delays), "ms-p50")
	b.ReportMetric(longest, "ms-max")
}

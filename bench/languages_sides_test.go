package bench

import (
	"fmt"
	"net/url"
	"os"
	"slices"
	"testing"

	"github.com/countersign/countersign/bench/internal/meter"
)

// languageConcurrency is the default of countersign's workers.
const languageConcurrency = 32

// A library says how the benchmark reaches its jobs by SQL.
type library struct {
	hasServer bool

	insert       string // the jobs with the numbers from $1 to $2
	countJobs    string // that a worker can claim, or has claimed
	hasUnsettled string
}

var (
	countersignLibrary = library{
		hasServer: true,
		insert: `INSERT INTO countersign.new_jobs (kind, payload)
			SELECT 'job', json_build_object('number', n) FROM generate_series($1::int, $2::int) AS n`,
		countJobs:    `SELECT count(*) FROM countersign.occurrences`,
		hasUnsettled: `SELECT EXISTS (SELECT FROM countersign.occurrences WHERE ended_at IS NULL)`,
	}
	procrastinateLibrary = library{
		insert: `INSERT INTO procrastinate_jobs (queue_name, task_name, args)
			SELECT 'default', 'job', json_build_object('number', n) FROM generate_series($1::int, $2::int) AS n`,
		countJobs:    `SELECT count(*) FROM procrastinate_jobs`,
		hasUnsettled: `SELECT EXISTS (SELECT FROM procrastinate_jobs WHERE status <> 'succeeded')`,
	}
	graphileLibrary = library{
		insert: `SELECT count(*) FROM graphile_worker.add_jobs(ARRAY(
			SELECT json_populate_record(NULL::graphile_worker.job_spec,
				json_build_object('identifier', 'job', 'payload', json_build_object('number', n)))
			FROM generate_series($1::int, $2::int) AS n))`,
		countJobs:    `SELECT count(*) FROM graphile_worker._private_jobs`,
		hasUnsettled: `SELECT EXISTS (SELECT FROM graphile_worker._private_jobs)`,
	}
)

// A side is a library's program in one language, and the arguments that choose its kind of worker.
type side struct {
	name    string
	library library
	command []string
	worker  []string
}

func (s side) with(name string, worker ...string) side {
	s.name += "-" + name
	s.worker = worker
	return s
}

var (
	pythonSide        = side{name: "python", library: countersignLibrary, command: python("with_countersign.py")}
	procrastinateSide = side{name: "procrastinate", library: procrastinateLibrary, command: python("with_procrastinate.py")}
	typeScriptSide    = side{name: "typescript", library: countersignLibrary, command: node("with-countersign.mjs")}
	graphileSide      = side{name: "graphile", library: graphileLibrary, command: node("with-graphile.mjs")}
)

// A site is what a side's programs need: a database with its tables, and countersign's server.
type site struct {
	side     side
	env      []string
	postgres *meter.Postgres // nil on SQLite
	server   *program        // nil for a peer
}

func newSite(s side, database string) *site {
	return &site{side: s, env: []string{"BENCH_DATABASE=" + database, fmt.Sprint("BENCH_CONCURRENCY=", languageConcurrency)}}
}

// openPostgresSite makes a new database. The DSN must be a URL, because the driver of Node.js takes nothing else.
func openPostgresSite(b *testing.B, s side) *site {
	b.Helper()
	db := newMeteredDatabase(b)
	address, err := url.Parse(os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN"))
	must(b, err)
	address.Path = db.Config().ConnConfig.Database
	at := newSite(s, address.String())
	at.postgres = db
	if s.library.hasServer {
		at.serve(b, address.String())
	} else {
		must(b, at.start(b, "migrate").cmd.Wait())
	}
	return at
}

func (s *site) serve(b *testing.B, database string) {
	b.Helper()
	server, env := startServer(b, database)
	s.server = server
	s.env = append(s.env, env...)
}

func (s *site) start(b *testing.B, arguments ...string) *program {
	b.Helper()
	return startProgram(b, s.env, slices.Concat(s.side.command, arguments)...)
}

func (s *site) startWorker(b *testing.B) *tally {
	b.Helper()
	return startTally(s.start(b, append([]string{"work"}, s.side.worker...)...))
}

func (s *site) exec(b *testing.B, statement string, values ...any) {
	b.Helper()
	_, err := s.postgres.Conn.Exec(b.Context(), statement, values...)
	must(b, err)
}

// awaitJobs returns when that many jobs can be claimed. For countersign, the server has then taken all rows of new_jobs.
func (s *site) awaitJobs(b *testing.B, jobs int) {
	b.Helper()
	waitUntil(b, func() bool {
		var stored int
		must(b, s.postgres.Conn.QueryRow(b.Context(), s.side.library.countJobs).Scan(&stored))
		return stored == jobs
	})
}

// awaitCompletions returns when the completion of each job is committed.
func (s *site) awaitCompletions(b *testing.B) {
	b.Helper()
	waitUntil(b, func() bool {
		var hasUnsettled bool
		must(b, s.postgres.Conn.QueryRow(b.Context(), s.side.library.hasUnsettled).Scan(&hasUnsettled))
		return !hasUnsettled
	})
}

package errtext

import "strings"

// An Entry is the remedy for a problem.
type Entry struct {
	Problem string // the words of an error; … stands for any text
	Remedy  string
}

// RemedyFor returns "; " and the remedy for a problem, or "" if there is none. The first entry that matches
// decides. It comes last in a text, because some texts are stored and recognised by their beginning. A new error needs
// no entry: write its remedy into its reason.
func RemedyFor(problem string) string {
	for _, entry := range Remedies {
		if matches(entry.Problem, problem) {
			return "; " + entry.Remedy
		}
	}
	return ""
}

func matches(pattern, text string) bool {
	literal, rest, hasWildcard := strings.Cut(pattern, "…")
	if !hasWildcard {
		return text == pattern
	}
	text, ok := strings.CutPrefix(text, literal)
	if !ok {
		return false
	}
	for i := range len(text) + 1 {
		if matches(rest, text[i:]) {
			return true
		}
	}
	return false
}

// Remedies that several problems share.
const (
	passContext  = "pass your caller's context, or context.Background()"
	passStore    = "pass the store that Open has returned, and check the error of Open"
	passFunction = "pass the function that does the work"
	nameHandler  = `give the handler a name that never changes, such as "reserve-stock", in once.Message.Handler or in the call of ack.Once`
	useJSON      = "use a type that encoding/json can write and read, with exported fields"
	storeApart   = "store large data elsewhere, and pass only its id"
	giveUnit     = "give Lease a unit, as in 30 * time.Second, or leave it 0 for the default"
)

// Remedies has the remedies. The tests of internal/testing/repo provoke each problem through the public API, so an
// entry can't outlive the error that it is for.
var Remedies = []Entry{
	// Arguments.
	{"context is nil", passContext},
	{"the context is nil", passContext},
	{"store is nil", passStore},
	{"database is nil", passStore},
	{"the database is nil", passStore},
	{"queue is nil", "pass the store that Open has returned, or the tx of a transaction"},
	{"handler is nil", passFunction},
	{"the handler function is nil", passFunction},
	{"event store is empty", `the name in the field EventStore is missing: set it, as in countersign.Namespace{EventStore: "shop", Name: "acme"}, or use countersign.DefaultScope() for jobs`},
	{"namespace is empty", "set Scope.Namespace or Namespace.Name, or use countersign.DefaultScope() for jobs"},
	{"…id has … bytes, the limit is …", "use a shorter id, or a hash of it"},
	{"payload has … bytes, the limit is …", storeApart},
	{"payload can't be … as JSON: …", useJSON},

	// Messages.
	{"handler's name is empty", nameHandler},
	{"message id is empty", "set once.Message.ID to an id that is the same in every delivery, such as the broker's message id"},
	{"answer has … bytes, the limit is …", storeApart},
	{"answer can't be stored as JSON…", useJSON},
	{"source is nil", "pass the result of the function Source of your broker's package"},

	// Jobs and schedules.
	{"trigger is empty", `the job kind has no name: pass one to occurrence.Define, such as "send-invoice", or set Trigger`},
	{"idempotency id is empty", "give the job an id in IdempotencyID, or use Job.Record, which can make one"},
	{`idempotency id begins with "schedule/"…`, "choose another id for the job"},
	{"occurrence id is not a SHA-256…", "pass the ID that Record has returned, or use your own id with the job kind's Ref"},
	{"it is not JSON: …", "give the job valid JSON as its payload, such as the result of json.Marshal"},
	{"job is nil", "make the job kind with occurrence.Define"},
	{"job's timeout is negative", "set JobOptions.Timeout to a duration, or leave it 0 for the default"},
	{"attempt limit is not between …", "correct JobOptions.Attempts, or leave it 0 for the default"},
	{"limit of live leases is not between …", "correct JobOptions.Concurrency, or leave it 0 for the default"},
	{"rate limit's …", "write it as in occurrence.RateLimit{Count: 10, Period: time.Second}"},
	{"record has both a delay and a time", "set either Delay or At in RecordOptions"},
	{"record is to replace another one, and has no unique key", "set UniqueKey together with Replace"},
	{"handler of trigger … is nil", "pass a function to Handle"},
	{"trigger … has two handlers", "call Handle once for each job kind or flow, and give each of them its own name in Define"},
	{"job … has OnGiveUp in a worker that lacks its Handle", "call Handle and OnGiveUp with the same worker"},
	{"worker's lease is shorter than …", giveUnit},
	{"worker's option is negative", "check the numbers and durations in WorkerOptions, where 0 means the default"},
	{"cron expression can't be read: it has … fields…", `for example, "0 8 * * *" is every day at 8:00`},
	{"cron expression can't be read: unrecognized descriptor…", "use @hourly, @daily, @weekly, @monthly, @yearly or @every"}, //nolint:misspell // the words of the parser
	{"time zone is unknown", `use a name such as "Europe/Berlin", and import time/tzdata if the machine has no time zone database`},

	// Flows.
	{"flow is nil", "make the flow with flow.Define"},
	{"flow's name is empty", `pass a name that never changes to flow.Define, such as "checkout"`},
	{"flow's id is empty", "pass to Ref the id that the flow was started with in RecordOptions.ID"},
	{"flow's input can't be stored as JSON…", useJSON},
	{"result can't be stored as JSON…", useJSON},
	{"flow's attempts or timeout is negative", "check Attempts and Timeout in flow.Options, where 0 means the default"},
	{"signal's name is empty", "make the signal with flow.NewSignal, and give it a name"},
	{"recipient is nil", "pass the flow's Ref"},
	{"run is not the one that a handler has got", "call steps only inside a flow's handler, with the *flow.Run that it receives"},

	// The outbox.
	{"kind is empty", `set Kind of the outbox message to its topic or subject, such as "order.placed"`},
	{"publisher is nil", "pass a relay.Publisher, such as that of your broker's package or a relay.PublisherFunc"},
	{"publisher has no URL", "set HTTPPublisher.URL"},
	{"relay's lease is shorter than …", giveUnit},
	{"relay's option is negative", "check the numbers and durations in relay.Options, where 0 means the default"},

	// Opening a database.
	{"path is not that of a file…", `otherwise pass a file name, such as "shop.db"`},
	{"connection string can't be parsed", "write it as postgres://user:password@host:5432/database, with the user and the password percent-encoded"},
	{`schema is "…"`, "set Options.Schema to at most 63 of a-z, 0-9 and _, not beginning with a digit or pg_"},
	{`database name is "…"`, `set Options.Database to at most 63 characters without spaces or any of /\."$*<>:|?, and not to admin, local or config`},
	{`collection prefix is "…"`, "set Options.Prefix to at most 40 of a-z, 0-9 and _, not beginning with a digit"},
	{"connection pool is nil", "pass the result of pgxpool.New, or call Open with a connection string"},
	{"client is nil", "connect with your driver first, check its error, and pass the client that it returns"},
	{"database handle is nil", "pass the result of sql.Open, and check its error"},
	{"connection pool allows one connection only…", "raise SetMaxOpenConns, or leave it out"},

	// The state of a database.
	{"the file can't be opened", "check that the path names a file in a folder that exists, and that this user may write to both"},
	{"not a database", "check the path: the file is not a SQLite database"},
	{"can't connect", "check that the server is running, and that the connection string is set and has its host and port"},
	{"the connection was lost, or the server can't be reached", "check that the server is running at this address, and that its replica set has a primary (a new one needs rs.initiate())"},
	{"there is no such database", "create it, or correct its name in the connection string"},
	{"the user can't log in", "check the user and the password in the connection string"},
	{"the user lacks a permission", "grant it; to create or update the library's tables, you can also run countersign migrate as the database's owner"},
	{"the user may not do this", "check the user, the password and authSource in the connection string, and that the user has the role readWrite"},
	{"a table is missing", "check that this is the right database, and that its migrations have run"},
	{"too many connections", "make the pools smaller (pool_max_conns), or raise the server's max_connections"},
	{"the transaction has failed before, or allows no writing", "if one of your statements fails, return its error instead of going on"},
	{"the transaction was rolled back while its body ran…", "return the errors of your statements, and leave Commit and Rollback to the library"},
}

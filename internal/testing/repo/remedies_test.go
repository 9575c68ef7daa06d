package repo_test

import (
	"context"
	"database/sql"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/errtext"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
)

// A mistake is one that a beginner makes, with the error that it has caused.
type mistake struct {
	name   string
	err    error
	remedy string // the words that say what to do
}

func errOf[T any](_ T, err error) error { return err }

type unexported struct{ amount int } //nolint:unused // JSON would lose it

var (
	noContext context.Context
	tooLarge  = strings.Repeat("x", occurrence.MaxPayloadBytes+1)
)

func TestUsualMistakesNameTheirRemedy(t *testing.T) {
	mistakes := slices.Concat(messageMistakes(t), jobMistakes(t), workerMistakes(t), flowMistakes(t), outboxMistakes(t),
		transactionMistakes(t), sqliteMistakes(t), serverMistakes(t))
	for _, m := range mistakes {
		assert.ErrorContains(t, m.err, m.remedy, m.name)
		assert.NotNil(t, countersign.KindOf(m.err), m.name)
	}

	// An entry finds its error by the text, so a reworded error would lose its remedy unnoticed.
	for _, entry := range errtext.Remedies {
		problem := strings.ReplaceAll(regexp.QuoteMeta(entry.Problem), "…", ".*")
		text := regexp.MustCompile("(?s): " + problem + ".*; " + regexp.QuoteMeta(entry.Remedy))
		isProvoked := slices.ContainsFunc(mistakes, func(m mistake) bool { return m.err != nil && text.MatchString(m.err.Error()) })
		assert.True(t, isProvoked, "no mistake leads to %q", entry.Problem)
	}
}

func TestARemedyLeavesTheFieldsAlone(t *testing.T) {
	var malformed *countersign.MalformedError
	require.ErrorAs(t, countersign.Scope{}.Check(), &malformed)
	assert.Equal(t, countersign.MalformedError{Field: "event store", Reason: "is empty"}, *malformed)
	assert.EqualError(t, &countersign.MalformedError{Field: "colour", Reason: "is empty"}, "countersign: colour is empty")
}

func messageMistakes(t *testing.T) []mistake {
	ctx := t.Context()
	db := memory.New()
	answer := func(context.Context, *memory.Tx) (string, error) { return "done", nil }
	do := func(m once.Message) error { return errOf(once.Do(ctx, db, m, answer)) }
	answered := once.Message{Handler: "h", ID: "answered"}
	require.NoError(t, do(answered))
	fresh := once.Message{Handler: "h", ID: "fresh"}
	source := ack.Jobs(db, countersign.DefaultScope(), "mail")
	consume := func(context.Context, *memory.Tx, ack.Message) (int, error) { return 0, nil }
	return []mistake{
		{"no handler's name", do(once.Message{ID: "1"}), "once.Message.Handler"},
		{"no message id", do(once.Message{Handler: "h"}), "set once.Message.ID"},
		{"a long id", do(once.Message{Handler: "h", ID: strings.Repeat("x", 600)}), "a hash of it"},
		{"the same id with another body", do(once.Message{Handler: "h", ID: "answered", Body: []byte("2")}), "its own ID"},
		{"Do without a context", errOf(once.Do(noContext, db, fresh, answer)), "context.Background()"},
		{"Do without a store", errOf(once.Do(ctx, nil, fresh, answer)), "that Open has returned"},
		{"Do without a function", errOf(once.Do[int, *memory.Tx](ctx, db, fresh, nil)), "pass the function"},
		{"a large answer", errOf(once.Do(ctx, db, fresh, func(context.Context, *memory.Tx) (string, error) { return tooLarge, nil })), "pass only its id"},
		{"an answer that is no JSON", errOf(once.Do(ctx, db, fresh, func(context.Context, *memory.Tx) (func(), error) { return func() {}, nil })), "encoding/json"},
		{"a changed answer", errOf(once.Do(ctx, db, answered, func(context.Context, *memory.Tx) (int, error) { return 0, nil })), "keep the answer's type compatible"},
		{"a consumer without a source", ack.Once(ctx, nil, db, "h", consume, ack.Options{}), "broker's package"},
		{"a consumer without a store", ack.Once(ctx, source, nil, "h", consume, ack.Options{}), "that Open has returned"},
		{"a consumer without a name", ack.Once(ctx, source, db, "", consume, ack.Options{}), "ack.Once"},
	}
}

func jobMistakes(t *testing.T) []mistake {
	ctx := t.Context()
	db := memory.New()
	mail := occurrence.Define[string]("mail", occurrence.JobOptions{})
	record := func(o occurrence.RecordOptions) error { return errOf(mail.Record(ctx, db, "ann", &o)) }
	define := func(name string, o occurrence.JobOptions) error {
		return errOf(occurrence.Define[int](name, o).Record(ctx, db, 1, nil))
	}
	require.NoError(t, record(occurrence.RecordOptions{ID: "1"}))
	scope := countersign.DefaultScope()
	client := occurrence.NewClient(db, scope)
	var undefined *occurrence.Job[int]
	return []mistake{
		{"no job kind", errOf(undefined.Record(ctx, db, 1, nil)), "occurrence.Define"},
		{"a job kind without a name", define("", occurrence.JobOptions{}), "the job kind has no name"},
		{"a negative timeout", define("a", occurrence.JobOptions{Timeout: -1}), "JobOptions.Timeout"},
		{"negative attempts", define("a", occurrence.JobOptions{Attempts: -1}), "JobOptions.Attempts"},
		{"a negative concurrency", define("a", occurrence.JobOptions{Concurrency: -1}), "JobOptions.Concurrency"},
		{"a period without a unit", define("a", occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: 10, Period: 60}}), "Period: time.Second"},
		{"Record without a context", errOf(mail.Record(noContext, db, "", nil)), "context.Background()"},
		{"Record without a store", errOf(mail.Record(ctx, nil, "", nil)), "or the tx"},
		{"a scope without an event store", record(occurrence.RecordOptions{Scope: countersign.Scope{Namespace: "acme"}}), "countersign.DefaultScope()"},
		{"a scope without a namespace", record(occurrence.RecordOptions{Scope: countersign.Scope{EventStore: "shop"}}), "set Scope.Namespace"},
		{"two times", record(occurrence.RecordOptions{Delay: time.Hour, At: time.Now()}), "either Delay or At"},
		{"Replace without a key", record(occurrence.RecordOptions{Replace: true}), "set UniqueKey"},
		{"a reserved id", record(occurrence.RecordOptions{ID: "schedule/1"}), "choose another id"},
		{"the same id with another payload", errOf(mail.Record(ctx, db, "bob", &occurrence.RecordOptions{ID: "1"})), "its own ID"},
		{"a large payload", errOf(mail.Record(ctx, db, tooLarge, nil)), "pass only its id"},
		{"no exported field", errOf(occurrence.Define[unexported]("a", occurrence.JobOptions{}).Record(ctx, db, unexported{}, nil)), "exported fields"},
		{"a payload that is no JSON", errOf(client.Record(ctx, occurrence.Record{Trigger: "mail", IdempotencyID: "2", Payload: []byte("{")})), "give the job valid JSON"},
		{"no job id", errOf(client.Record(ctx, occurrence.Record{Trigger: "mail", Payload: []byte("1")})), "IdempotencyID"},
		{"an unregistered trigger", errOf(client.Record(ctx, occurrence.Record{Trigger: "fax", IdempotencyID: "2", Payload: []byte("1")})), "occurrence.Define"},
		{"an unknown job", errOf(client.Read(ctx, "mail", "2")), "check its id, its job kind and the Scope"},
		{"the user's id for the store's", errOf(db.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: scope, ID: "1"})), "the job kind's Ref"},
		{"too few cron fields", mail.Schedule(ctx, db, "every day", ""), `"0 8 * * *"`},
		{"a cron value out of range", mail.Schedule(ctx, db, "61 * * * *", ""), "from 0 to 59"},
		{"a misspelt descriptor", mail.Schedule(ctx, db, "@dayly", ""), "@daily"},
		{"a city for a time zone", mail.Schedule(ctx, db, "@daily", "", &occurrence.ScheduleOptions{TimeZone: "Berlin"}), "Europe/Berlin"},
	}
}

// runDue returns the error of a worker that is set up in this way.
func runDue(t *testing.T, o occurrence.WorkerOptions, setUp ...func(w *occurrence.Worker)) error {
	w := occurrence.NewWorker(memory.New(), countersign.DefaultScope(), o)
	for _, step := range setUp {
		step(w)
	}
	return errOf(w.RunDue(t.Context()))
}

func workerMistakes(t *testing.T) []mistake {
	mail := occurrence.Define[int]("mail", occurrence.JobOptions{})
	handle := func(w *occurrence.Worker) {
		mail.Handle(w, func(context.Context, int, occurrence.Claimed) error { return nil })
	}
	onGiveUp := func(w *occurrence.Worker) {
		mail.OnGiveUp(w, func(context.Context, int, occurrence.Claimed, occurrence.Occurrence) error { return nil })
	}
	var defaults occurrence.WorkerOptions
	return []mistake{
		{"no handlers", runDue(t, defaults), "call Handle"},
		{"a nil handler", runDue(t, defaults, func(w *occurrence.Worker) { mail.Handle(w, nil) }), "pass a function to Handle"},
		{"one name twice", runDue(t, defaults, handle, handle), "its own name in Define"},
		{"OnGiveUp alone", runDue(t, defaults, onGiveUp), "with the same worker"},
		{"a worker's lease without a unit", runDue(t, occurrence.WorkerOptions{Lease: 30}, handle), "30 * time.Second"},
		{"a worker's negative option", runDue(t, occurrence.WorkerOptions{Concurrency: -1}, handle), "WorkerOptions"},
	}
}

func TestATimeoutWithoutAUnitIsNamed(t *testing.T) {
	db := memory.New()
	mail := occurrence.Define[int]("mail", occurrence.JobOptions{Timeout: 30})
	require.NoError(t, errOf(mail.Record(t.Context(), db, 1, &occurrence.RecordOptions{ID: "1"})))
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	mail.Handle(w, func(ctx context.Context, _ int, _ occurrence.Claimed) error {
		<-ctx.Done()
		return ctx.Err()
	})
	require.NoError(t, errOf(w.RunDue(t.Context())))
	job, err := occurrence.NewClient(db, countersign.DefaultScope()).Read(t.Context(), "mail", "1")
	require.NoError(t, err)
	assert.Contains(t, job.LastError, "as in 30 * time.Second")
}

func flowMistakes(t *testing.T) []mistake {
	ctx := t.Context()
	db := memory.New()
	checkout := flow.Define[int, int]("checkout", flow.Options{})
	paid := flow.NewSignal[int]("paid")
	var undefined *flow.Flow[int, int]
	var unnamed flow.Signal[int]
	return []mistake{
		{"no flow", errOf(undefined.Start(ctx, db, 1, nil)), "flow.Define"},
		{"a flow without a name", errOf(flow.Define[int, int]("", flow.Options{}).Start(ctx, db, 1, nil)), "flow.Define"},
		{"a flow's negative option", errOf(flow.Define[int, int]("a", flow.Options{Attempts: -1}).Start(ctx, db, 1, nil)), "flow.Options"},
		{"an input without exported fields", errOf(flow.Define[unexported, int]("a", flow.Options{}).Start(ctx, db, unexported{}, nil)), "exported fields"},
		{"a result without exported fields", errOf(flow.Define[int, unexported]("a", flow.Options{}).Start(ctx, db, 1, nil)), "exported fields"},
		{"a flow without a handler", runDue(t, occurrence.WorkerOptions{}, func(w *occurrence.Worker) { checkout.Handle(w, nil) }), "pass the function"},
		{"a step outside of a flow", flow.Sleep(nil, "nap", time.Hour), "inside a flow's handler"},
		{"no flow id", paid.Send(ctx, db, checkout.Ref(""), 1), "RecordOptions.ID"},
		{"a flow that was not started", paid.Send(ctx, db, checkout.Ref("1"), 1), "start it with this id"},
		{"a signal without a recipient", paid.Send(ctx, db, nil, 1), "the flow's Ref"},
		{"a signal without a name", unnamed.Send(ctx, db, checkout.Ref("1"), 1), "flow.NewSignal"},
	}
}

func outboxMistakes(t *testing.T) []mistake {
	ctx := t.Context()
	db := memory.New()
	publisher := relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil })
	require.NoError(t, relay.Send(ctx, db, relay.Message{Kind: "placed", Key: "order-1", ID: "1"}))
	return []mistake{
		{"no kind", relay.Send(ctx, db, relay.Message{}), "set Kind of the outbox message"},
		{"the same outbox id twice", relay.Send(ctx, db, relay.Message{Kind: "paid", Key: "order-1", ID: "1"}), `message "1" with key "order-1" was sent before`},
		{"no publisher", relay.New(db, nil, relay.Options{}).Run(ctx), "pass a relay.Publisher"},
		{"a relay without a store", relay.New(nil, publisher, relay.Options{}).Run(ctx), "that Open has returned"},
		{"a relay's lease without a unit", relay.New(db, publisher, relay.Options{Lease: 30}).Run(ctx), "30 * time.Second"},
		{"a relay's negative option", relay.New(db, publisher, relay.Options{Timeout: -1}).Run(ctx), "relay.Options"},
		{"no URL", new(relay.HTTPPublisher).Publish(ctx, relay.Publication{}), "HTTPPublisher.URL"},
	}
}

func transactionMistakes(t *testing.T) []mistake {
	outer := t.Context()
	db, err := sqlite.Open(outer, filepath.Join(t.TempDir(), "shop.db"), nil)
	require.NoError(t, err)
	message := relay.Message{Kind: "placed"}
	var kept *sqlite.Tx
	outerHandle := db.InTx(outer, func(ctx context.Context, tx *sqlite.Tx) error {
		kept = tx
		return relay.Send(ctx, db, message)
	})
	ownCommit := errOf(once.Do(outer, db, once.Message{Handler: "h", ID: "1"}, func(_ context.Context, tx *sqlite.Tx) (int, error) {
		_ = tx.SQL.Commit()
		return 0, nil
	}))
	expired, cancel := context.WithDeadline(outer, time.Time{})
	defer cancel()
	mistakes := []mistake{
		{"the outer handle", outerHandle, "pass the tx that your function receives instead of the store"},
		{"a tx after its end", relay.Send(outer, kept, message), "only until the function that received it returns"},
		{"a Commit in the handler", ownCommit, "leave Commit and Rollback to the library"},
		{"no time left", relay.Send(expired, db, message), "give the context more time"},
	}
	require.NoError(t, db.Close())
	return append(mistakes, mistake{"a closed store", relay.Send(outer, db, message), "call Close only after"})
}

func TestTheOuterContextInATransactionIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, err := sqlite.Open(t.Context(), filepath.Join(t.TempDir(), "shop.db"), nil)
		require.NoError(t, err)
		err = db.InTx(t.Context(), func(context.Context, *sqlite.Tx) error {
			return relay.Send(t.Context(), db, relay.Message{Kind: "placed"})
		})
		assert.ErrorContains(t, err, "use only the tx and the ctx that your function receives")
		require.NoError(t, db.Close())
	})
}

func sqliteMistakes(t *testing.T) []mistake {
	ctx := t.Context()
	folder := t.TempDir()
	text := filepath.Join(folder, "notes.txt")
	require.NoError(t, os.WriteFile(text, []byte(strings.Repeat("text ", 100)), 0o600))
	own, err := sql.Open("sqlite", filepath.Join(folder, "own.db")+"?_pragma=journal_mode(WAL)")
	require.NoError(t, err)
	defer func() { require.NoError(t, own.Close()) }()
	mistakes := []mistake{
		{"no path", errOf(sqlite.Open(ctx, "", nil)), "pass a file name"},
		{"a missing folder", errOf(sqlite.Open(ctx, filepath.Join(folder, "data", "shop.db"), nil)), "a folder that exists"},
		{"another file", errOf(sqlite.Open(ctx, text, nil)), "check the path"},
		{"no handle", errOf(sqlite.New(ctx, nil, nil)), "sql.Open"},
		{"no tables", errOf(sqlite.New(ctx, own, nil)), "or use Open"},
		{"a missing table of the user's", sqlite.Classify(errOf(own.ExecContext(ctx, "DELETE FROM orders"))), "its migrations have run"},
	}
	own.SetMaxOpenConns(1)
	return append(mistakes, mistake{"one connection", errOf(sqlite.New(ctx, own, nil)), "SetMaxOpenConns"})
}

// deadServer returns an address that closes each connection at once. A closed port could be taken by another test.
func deadServer(t *testing.T) string {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			_ = conn.Close()
		}
	}()
	return listener.Addr().String()
}

// serverMistakes need no server. Classify gets its answers, and explains them as the store does.
func serverMistakes(t *testing.T) []mistake {
	ctx := t.Context()
	address := deadServer(t)
	dsn := "postgres://shop@" + address + "/shop?sslmode=disable"
	uri := "mongodb://" + address + "/?serverSelectionTimeoutMS=20"
	answer := func(code string) error {
		return postgres.Classify(&pgconn.PgError{SeverityUnlocalized: "ERROR", Code: code})
	}
	return []mistake{
		{"a path for a connection string", errOf(postgres.Open(ctx, "shop.db", nil)), "postgres://user:password@host:5432/database"},
		{"Postgres is down", errOf(postgres.Open(ctx, dsn, nil)), "check that the server is running"},
		{"a wrong schema", errOf(postgres.Open(ctx, dsn, &postgres.Options{Schema: "My-Shop"})), "Options.Schema"},
		{"no pool", errOf(postgres.New(ctx, nil, nil)), "pgxpool.New"},
		{"no such database", answer("3D000"), "create it"},
		{"a wrong password", answer("28P01"), "check the user and the password"},
		{"no rights", answer("42501"), "countersign migrate"},
		{"large pools", answer("53300"), "pool_max_conns"},
		{"an ignored error", answer("25P02"), "return its error"},
		{"a standby", answer("25006"), "the primary server"},
		{"MongoDB is down", errOf(mongo.Open(ctx, uri, nil)), "check that the server is running"},
		{"a wrong database", errOf(mongo.Open(ctx, uri, &mongo.Options{Database: "my shop"})), "Options.Database"},
		{"a wrong prefix", errOf(mongo.Open(ctx, uri, &mongo.Options{Prefix: "My-Shop"})), "Options.Prefix"},
		{"no client", errOf(mongo.New(ctx, nil, nil)), "pass the client"},
		{"no replica set", mongo.Classify(mongodriver.CommandError{Code: 20}), "rs.initiate()"},
		{"no role", mongo.Classify(mongodriver.CommandError{Code: 13}), "readWrite"},
	}
}

package differential

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/trigger"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A console is what a person has who looks into a store.
type console struct {
	db     store.Backend
	tables string // begins the names of tables and views
	query  func(t *testing.T, sql string) (columns []string, rows [][]string)
}

// consoles returns an empty store for each database with views.
func consoles(t *testing.T) map[string]console {
	t.Helper()
	return map[string]console{"postgres": openConsole(t, "postgres", nil), "sqlite": openConsole(t, "sqlite", nil)}
}

// newConsoles is like consoles, but Postgres has new tables, which are not in the default schema.
func newConsoles(t *testing.T) map[string]console {
	t.Helper()
	return map[string]console{"postgres": newPostgresConsole(t), "sqlite": openConsole(t, "sqlite", nil)}
}

// openConsole returns an empty store. Its query is nil if the backend has no views. clock can be nil.
func openConsole(t *testing.T, backend string, clock countersign.Clock) console {
	t.Helper()
	switch backend {
	case "sqlite":
		return openSQLiteConsole(t, clock)
	case "postgres":
		return openPostgresConsole(t, reuse.PostgresAddress(t), postgres.DefaultSchema, clock)
	}
	return console{db: backendOf(t, openStore(t, newOpener(t, backend), clock))}
}

func newPostgresConsole(t *testing.T) console {
	t.Helper()
	dsn := serverenv.Postgres.Address(t)
	return openPostgresConsole(t, dsn, newSchema(t, dsn), nil)
}

func openPostgresConsole(t *testing.T, dsn, schema string, clock countersign.Clock) console {
	t.Helper()
	server, err := postgres.Open(t.Context(), dsn, &postgres.Options{Schema: schema, Clock: clock})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, server.Close()) })
	conn, err := pgx.Connect(t.Context(), dsn)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, conn.Close(context.Background())) })
	_, err = conn.Exec(t.Context(), "SET search_path = ''")
	require.NoError(t, err)
	return console{server, schema + ".", func(t *testing.T, query string) ([]string, [][]string) {
		t.Helper()
		return queryPostgres(t, conn, query)
	}}
}

func openSQLiteConsole(t *testing.T, clock countersign.Clock) console {
	t.Helper()
	file, err := sqlite.Open(t.Context(), filepath.Join(t.TempDir(), "app.db"), &sqlite.Options{Prefix: "app_", Clock: clock})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, file.Close()) })
	return console{file, "app_", func(t *testing.T, query string) ([]string, [][]string) {
		t.Helper()
		return querySQLite(t, file.DB(), query)
	}}
}

func queryPostgres(t *testing.T, conn *pgx.Conn, query string) (columns []string, all [][]string) {
	t.Helper()
	rows, err := conn.Query(t.Context(), query)
	require.NoError(t, err, query)
	defer rows.Close()
	for _, field := range rows.FieldDescriptions() {
		columns = append(columns, field.Name)
	}
	for rows.Next() {
		values, err := rows.Values()
		require.NoError(t, err)
		all = append(all, shownRow(values))
	}
	require.NoError(t, rows.Err(), query)
	return columns, all
}

func querySQLite(t *testing.T, db *sql.DB, query string) (columns []string, all [][]string) {
	t.Helper()
	rows, err := db.QueryContext(t.Context(), query)
	require.NoError(t, err, query)
	defer func() { _ = rows.Close() }()
	columns, err = rows.Columns()
	require.NoError(t, err)
	for rows.Next() {
		values, places := make([]any, len(columns)), make([]any, len(columns))
		for i := range values {
			places[i] = &values[i]
		}
		require.NoError(t, rows.Scan(places...))
		all = append(all, shownRow(values))
	}
	require.NoError(t, rows.Err(), query)
	return columns, all
}

func shownRow(values []any) (row []string) {
	for _, value := range values {
		row = append(row, shown(value))
	}
	return row
}

// shown returns a value as SQLite's views show it. Null and the zero time are "".
func shown(value any) string {
	switch v := value.(type) {
	case nil:
		return ""
	case time.Time:
		if v.IsZero() {
			return ""
		}
		return v.UTC().Truncate(time.Millisecond).Format("2006-01-02 15:04:05.000")
	}
	return fmt.Sprint(value)
}

// rows returns the rows of a query, by the names of their columns.
func (c console) rows(t *testing.T, query string) (all []map[string]string) {
	t.Helper()
	columns, rows := c.query(t, query)
	for _, values := range rows {
		row := map[string]string{}
		for i, column := range columns {
			row[column] = values[i]
		}
		all = append(all, row)
	}
	return all
}

// view returns the rows of a view, sorted by some columns.
func (c console) view(t *testing.T, name string, by ...string) []map[string]string {
	t.Helper()
	return c.rows(t, "SELECT * FROM "+c.tables+name+" ORDER BY "+strings.Join(by, ", "))
}

var (
	shop     = countersign.DefaultScope()
	payments = countersign.Application("default")
	orders   = eventlog.Log(countersign.Namespace{EventStore: "default", Name: "default"})
	mailer   = eventlog.ObserverKey{Sequence: orders, Name: "mailer"}
)

func payloadOf(text string) durable.Payload {
	return durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(text)}
}

// prepare fills a store with what goes wrong in a night.
func prepare(t *testing.T, db store.Backend) {
	t.Helper()
	prepareJobs(t, db)
	prepareOwners(t, db)
	prepareMessages(t, db)
	ctx := t.Context()
	_, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "default", Types: []eventlog.EventType{{ID: "paid", Schema: []byte("true")}}})
	require.NoError(t, err)
	for _, source := range []string{"order-42", "order-43", "order-44", "order-45"} {
		_, err = db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: orders, Events: []eventlog.Event{{Type: "paid", Source: source, Content: []byte(`{"by":"Zoë"}`), CausedBy: "ann"}}})
		require.NoError(t, err)
	}
	state, err := db.ClaimObserver(ctx, eventlog.ClaimObserver{Key: mailer, Holder: "h", Lease: eventlog.MaxLease})
	require.NoError(t, err)
	tail, err := db.ReadTail(ctx, eventlog.ReadTail{Sequence: orders})
	require.NoError(t, err)
	for attempt := range eventlog.MaxRetries + 1 {
		failed := []eventlog.PartitionProgress{{Source: "order-42", Failed: true, Error: "no address"}}
		if attempt == 0 {
			failed = append(failed, eventlog.PartitionProgress{Source: "order-43", From: 1, Failed: true, Error: "timeout"}, eventlog.PartitionProgress{Source: "order-44", From: 2})
		}
		_, err = db.SaveObserver(ctx, eventlog.SaveObserver{Key: mailer, Fence: state.Fence, Incarnation: tail.Incarnation, Partitions: failed})
		require.NoError(t, err)
	}
}

func prepareJobs(t *testing.T, db store.Backend) {
	t.Helper()
	ctx := t.Context()
	var triggers []trigger.Trigger
	for _, id := range []string{"send-invoice", "print-label", "ship"} {
		triggers = append(triggers, trigger.Trigger{ID: id, Schema: []byte("true")})
	}
	_, err := db.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: "default", Triggers: triggers})
	require.NoError(t, err)
	record := func(scope countersign.Scope, records ...occurrence.Record) {
		recorded, err := db.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: scope, Records: records})
		require.NoError(t, err)
		for _, r := range recorded {
			require.NoError(t, r.Err)
		}
	}
	claim := func() occurrence.Lease {
		claimed, err := db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: shop, Worker: "w", Triggers: []string{"ship"}, Lease: occurrence.MaxLease})
		require.NoError(t, err)
		require.Len(t, claimed, 1)
		return claimed[0].Lease
	}
	done := func() {
		_, err := db.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: shop, Lease: claim()})
		require.NoError(t, err)
	}
	fail := func(never bool) {
		_, err := db.FailOccurrence(ctx, occurrence.FailOccurrence{Scope: shop, Lease: claim(), Error: "no parcels left", Never: never})
		require.NoError(t, err)
	}
	cancel := func(id string) {
		_, err := db.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: shop, ID: occurrence.ID(shop, "ship", id), Operator: "ann", Reason: "ordered twice"})
		require.NoError(t, err)
	}
	ship := func(id string) occurrence.Record {
		return occurrence.Record{Trigger: "ship", IdempotencyID: id, Payload: []byte(`{"to": "Zoë"}`)}
	}
	record(shop, ship("pruned"))
	done()
	record(shop, ship("pruned too"))
	cancel("pruned too")
	for _, state := range []occurrence.State{occurrence.Completed, occurrence.Cancelled} {
		n, err := db.PruneOccurrences(ctx, occurrence.PruneOccurrences{Scope: shop, State: state})
		require.NoError(t, err)
		require.Equal(t, 1, n)
	}
	record(shop, ship("order-40"))
	done()
	record(shop, ship("order-41"))
	cancel("order-41")
	record(shop, ship("order-42"))
	fail(true)
	record(shop, ship("order-43"))
	fail(false)
	urgent := ship("order-44")
	urgent.Priority = 1 // the claim takes it even if the retry of order-43 is due
	record(shop, urgent)
	claim()
	tomorrow := ship("order-45")
	tomorrow.NotBefore, tomorrow.Priority, tomorrow.OrderKey = time.Now().Add(24*time.Hour), 3, "k"
	record(shop, tomorrow, ship("order-46"), occurrence.Record{Trigger: "print-label", IdempotencyID: "order-42", Payload: []byte("1")})
	record(payments, ship("order-42"))
	_, err = db.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: shop, Trigger: "print-label", Pause: true, Operator: "bob", Reason: "no paper"})
	require.NoError(t, err)
}

func prepareOwners(t *testing.T, db store.Backend) {
	t.Helper()
	ctx := t.Context()
	effect := func(id string) durable.Intent {
		return durable.Intent{ID: id, Kind: "mail", Payload: payloadOf(`{"id":"` + id + `"}`)}
	}
	later, binary := effect("remind"), effect("thank")
	later.NotBefore, binary.Payload.Bytes = time.Now().Add(time.Hour), []byte("\xff\x00\x01")
	for _, c := range []durable.Commit{
		{Owner: "order-42", Inbox: durable.Inbox{ID: "payment-42", PublishedAt: time.Now()}, State: durable.Append(payloadOf(`{"paid":true}`), payloadOf("\x01\xff")), Effects: []durable.Intent{effect("confirm"), effect("invoice"), later, binary}},
		{Owner: "order-43", Inbox: durable.Inbox{ID: "payment-43"}, State: durable.Replace(payloadOf(`"paid"`)), Effects: []durable.Intent{effect("confirm")}},
		{Owner: "order-44", Inbox: durable.Inbox{ID: "payment-44"}, State: durable.Append(payloadOf("1"))},
		{Owner: "order-45", Inbox: durable.Inbox{ID: "payment-45"}, State: durable.Append(payloadOf("1"))},
	} {
		c.Create = true
		_, err := db.CommitOwner(ctx, c)
		require.NoError(t, err)
	}
	claimed, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r", Owners: 10, Lease: relay.MaxLease})
	require.NoError(t, err)
	require.Len(t, claimed, 2)
	for _, c := range claimed {
		_, err = db.SettleEffects(ctx, relay.SettleEffects{Lease: c.Lease, Failed: "confirm", Error: "mailbox full", Park: c.Owner == "order-43"})
		require.NoError(t, err)
	}
	_, err = db.CloseOwner(ctx, durable.EndOwner{Owner: "order-44", Operator: "ann", Reason: "moved away"})
	require.NoError(t, err)
	_, err = db.EraseOwner(ctx, durable.EndOwner{Owner: "order-45", Operator: "ann", Reason: "asked for it"})
	require.NoError(t, err)
}

func prepareMessages(t *testing.T, db store.Backend) {
	t.Helper()
	require.NoError(t, store.Atomically(t.Context(), db, func(ctx context.Context, tx store.Backend) error {
		for _, r := range []once.Record{
			{Key: once.Key{Handler: "charge", ID: "payment-42", PublishedAt: time.Now().UTC().Truncate(time.Microsecond)}, Answer: []byte(`{"charged":1999}`)},
			{Key: once.Key{Handler: "charge", ID: "payment-43"}, Answer: []byte("the card is too old"), Refused: true},
		} {
			_, err := tx.(once.Tx).LockMessage(ctx, r.Key)
			if err := errors.Join(err, tx.(once.Tx).RecordAnswer(ctx, r)); err != nil {
				return err
			}
		}
		ctx = countersign.WithCause(ctx, countersign.NewSubject(countersign.MessageSubject, "charge", "payment-42"))
		_, err := tx.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: shop, Records: []occurrence.Record{{Trigger: "send-invoice", IdempotencyID: "order-42", Payload: []byte("{}")}}})
		return err
	}))
	for key, steps := range map[string][]ack.Step{
		"payments:payment-42": {{Event: ack.Evidenced, Value: "ch_1"}},
		"payments:payment-43": {{Event: ack.GiveUp, Value: "no such card"}},
		"payments:payment-44": nil,
	} {
		_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{
			Key: key, Delivery: "d", Owner: "w", Attempt: "a", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.LocalAtomic, Lease: 10 * time.Minute, KeepFor: time.Hour},
		})
		require.NoError(t, err)
		if steps != nil {
			_, err = db.RecordEvidence(t.Context(), ack.RecordEvidence{Key: key, Owner: "w", FencingVersion: 1, Steps: steps})
			require.NoError(t, err)
		}
	}
}

// The views of each database show what the Go API returns.
func TestViewsShowWhatTheAPIReturns(t *testing.T) {
	t.Parallel()
	for name, c := range newConsoles(t) {
		t.Run(name, func(t *testing.T) {
			started := time.Now()
			prepare(t, c.db)
			c.compareJobs(t)
			c.compareOwners(t, started)
			c.compareEffects(t)
			c.compareMessages(t)
			c.compareEvents(t)
		})
	}
}

func (c console) compareJobs(t *testing.T) {
	t.Helper()
	var want []map[string]string
	states := map[string]int{}
	for _, scope := range []countersign.Scope{shop, payments} {
		page, err := c.db.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: scope})
		require.NoError(t, err)
		for _, o := range page.Occurrences {
			want = append(want, map[string]string{
				"trigger": o.Trigger, "idempotency_id": o.IdempotencyID, "state": string(o.State), "attempt": fmt.Sprint(o.Attempt), "last_error": o.LastError,
				"recorded_at": shown(o.RecordedAt), "due_at": shown(o.DueAt), "worker": o.Worker, "lease_until": shown(o.LeaseUntil), "ended_at": shown(o.EndedAt),
				"priority": fmt.Sprint(o.Priority), "order_key": o.OrderKey, "limit_key": o.LimitKey, "cause": string(o.Cause), "payload": string(o.Payload),
				"event_store": scope.EventStore, "namespace": scope.Namespace, "id": o.ID, "subject": "job/" + o.ID,
				"claimed_at": shown(o.ClaimedAt), "all_attempts": fmt.Sprint(o.Attempt),
			})
			states[string(o.State)]++
		}
	}
	assert.Equal(t, map[string]int{"completed": 2, "cancelled": 2, "quarantined": 1, "claimed": 1, "waiting": 6}, states)
	slices.SortFunc(want, func(a, b map[string]string) int { return strings.Compare(a["id"], b["id"]) })
	assert.Equal(t, want, c.view(t, "jobs", "id"))
}

func (c console) compareOwners(t *testing.T, started time.Time) {
	t.Helper()
	var want, history []map[string]string
	for _, id := range []string{"order-42", "order-43", "order-44", "order-45"} {
		img, err := c.db.LoadOwner(t.Context(), durable.LoadOwner{Owner: id})
		require.NoError(t, err)
		closing, err := c.db.ReadClosing(t.Context(), id)
		require.NoError(t, err)
		state := map[bool]string{false: "open", true: "closed"}[img.Closed]
		if img.Erased {
			state = "erased"
		}
		want = append(want, map[string]string{
			"owner": id, "mode": string(img.Mode), "state": state, "position": fmt.Sprint(img.Position), "fence": fmt.Sprint(img.Fence), "pending_effects": fmt.Sprint(len(img.Pending)),
			"closed_at": shown(closing.At), "closed_by": closing.Operator, "close_reason": closing.Reason, "erased_at": shown(closing.ErasedAt), "erased_by": closing.ErasedBy, "erase_reason": closing.EraseReason,
		})
		if img.Snapshot != nil {
			img.History = append(img.History, *img.Snapshot)
		}
		for _, r := range img.History {
			history = append(history, map[string]string{"owner": id, "position": fmt.Sprint(r.Position), "schema_version": fmt.Sprint(r.Payload.SchemaVersion), "payload": readable(r.Payload.Bytes)})
		}
	}
	now := time.Now()
	drop := func(rows []map[string]string, column string) []map[string]string {
		for _, row := range rows {
			if at, err := time.Parse("2006-01-02 15:04:05.000", row[column]); row["state"] != "erased" && assert.NoError(t, err) {
				// The margin is for a server with another clock.
				assert.WithinRange(t, at, started.Add(-time.Minute), now.Add(time.Minute))
			}
			delete(row, column) // the API does not return it
		}
		return rows
	}
	assert.Equal(t, want, drop(c.view(t, "owner_overview", "owner"), "changed_at"))
	assert.Equal(t, history, drop(c.view(t, "owner_history", "owner", "position"), "committed_at"))
}

// readable returns the payload that views show: those of this test are JSON or binary.
func readable(payload []byte) string {
	if slices.ContainsFunc(payload, func(b byte) bool { return b < ' ' }) {
		return ""
	}
	return string(payload)
}

func (c console) compareEffects(t *testing.T) {
	t.Helper()
	parked, err := c.db.ListParked(t.Context(), relay.ListParked{})
	require.NoError(t, err)
	require.Len(t, parked.Parked, 1)
	found := map[string]map[string]string{}
	for _, row := range c.view(t, "pending_effects", "owner", "effect") {
		found[row["owner"]+"/"+row["effect"]] = row
	}
	n := 0
	for _, owner := range []string{"order-42", "order-43"} {
		pending, err := c.db.ReadPending(t.Context(), durable.ReadPending{Owner: owner})
		require.NoError(t, err)
		for _, e := range pending {
			n++
			row := found[owner+"/"+e.ID]
			assert.Equal(t, []string{e.Kind, "1"}, []string{row["kind"], row["has_origin"]})
			assert.Equal(t, readable(e.Payload.Bytes), row["payload"])
			if !e.NotBefore.IsZero() {
				assert.Equal(t, shown(e.NotBefore), row["next_attempt_at"])
			}
		}
	}
	assert.Len(t, found, n)
	state := func(name string) []string {
		row := found[name]
		return []string{row["state"], row["attempts"], row["last_error"], row["waits_for"], row["parked_at"]}
	}
	assert.Equal(t, []string{"queued", "1", "mailbox full", "", ""}, state("order-42/confirm"))
	assert.Equal(t, []string{"queued", "", "", "confirm", ""}, state("order-42/invoice"))
	assert.Equal(t, []string{"delayed", "", "", "", ""}, state("order-42/remind"))
	assert.Equal(t, []string{"parked", "", parked.Parked[0].Error, "", shown(parked.Parked[0].ParkedAt)}, state("order-43/confirm"))
}

func (c console) compareMessages(t *testing.T) {
	t.Helper()
	messages := c.view(t, "handled_messages", "message", "owner IS NOT NULL")
	require.Len(t, messages, 5) // the records of the erased owner are gone
	for i, id := range []string{"payment-42", "payment-43"} {
		answer, err := c.db.ReadAnswer(t.Context(), "charge", id)
		require.NoError(t, err)
		assert.Equal(t, map[string]string{
			"message": id, "handler": "charge", "owner": "", "outcome": map[bool]string{false: "answered", true: "refused"}[answer.Refused],
			"answer": string(answer.Answer), "handled_at": shown(answer.At), "published_at": shown(answer.PublishedAt),
		}, messages[2*i])
		img, err := c.db.LoadOwner(t.Context(), durable.LoadOwner{Owner: "order-" + id[len("payment-"):]})
		require.NoError(t, err)
		row := messages[2*i+1]
		assert.Equal(t, []string{img.Owner, img.Inbox[0].ID, "committed", shown(img.Inbox[0].PublishedAt)}, []string{row["owner"], row["message"], row["outcome"], row["published_at"]})
	}

	evidence, err := c.db.ListEvidence(t.Context(), ack.ListEvidence{})
	require.NoError(t, err)
	deliveries := c.view(t, "deliveries", "message")
	require.Len(t, deliveries, len(evidence.Records))
	for i, r := range evidence.Records {
		row := deliveries[i]
		assert.Equal(t, []string{r.Key, string(r.State), fmt.Sprint(r.Attempts), r.Evidence, r.Owner, r.Delivery, fmt.Sprint(r.Deliveries)},
			[]string{row["message"], row["state"], row["attempts"], row["evidence"], row["worker"], row["delivery"], row["deliveries"]})
		assert.Equal(t, r.Reason != "", row["reason"] != "")
		at, err := time.Parse("2006-01-02 15:04:05.000", row["received_at"])
		require.NoError(t, err)
		assert.WithinDuration(t, r.ReceivedAt, at, time.Millisecond)
	}

	acts, err := c.db.ListActs(t.Context(), audit.ListActs{})
	require.NoError(t, err)
	var want []map[string]string
	for _, a := range acts.Acts {
		want = append(want, map[string]string{"at": shown(a.At), "operator": a.Operator, "action": a.Action, "subject": string(a.Subject), "reason": a.Reason})
	}
	assert.ElementsMatch(t, want, c.view(t, "operator_acts", "at"))
}

func (c console) compareEvents(t *testing.T) {
	t.Helper()
	var want []map[string]string
	occurred := map[string]string{}
	for e, err := range eventlog.Events(t.Context(), c.db, eventlog.ReadEvents{Sequence: orders}) {
		require.NoError(t, err)
		occurred[e.Source] = shown(e.Occurred)
		want = append(want, map[string]string{
			"event_store": "default", "namespace": "default", "sequence": orders.Name, "number": fmt.Sprint(e.Number), "occurred_at": shown(e.Occurred), "type": e.Type,
			"source": e.Source, "content": string(e.Content), "subject": e.Subject, "caused_by": e.CausedBy, "correlation_id": "", "causation_id": "",
		})
	}
	assert.Equal(t, want, c.view(t, "event_log", "number"))

	partitions, err := c.db.ReadPartitions(t.Context(), eventlog.ReadPartitions{Key: mailer})
	require.NoError(t, err)
	want = nil
	for _, p := range partitions {
		want = append(want, map[string]string{
			"event_store": "default", "namespace": "default", "sequence": orders.Name, "observer": mailer.Name, "source": p.Source, "state": map[string]string{
				"order-42": "quarantined", "order-43": "retrying", "order-44": "catching_up",
			}[p.Source], "event": fmt.Sprint(p.From), "since": occurred[p.Source], "retry_at": shown(p.RetryAt), "attempts": fmt.Sprint(p.Attempts), "last_error": p.LastError,
			"subject": string(countersign.NewSubject(countersign.PartitionSubject, "default", "default", orders.Name, mailer.Name, p.Source)),
		})
	}
	require.Len(t, want, 3)
	assert.Equal(t, want, c.view(t, "stuck_partitions", "source"))

	// An encrypted content begins with the byte 1, and a damaged one can be anything.
	for number, content := range []string{"017b7d", "ff", "00"} {
		literal := "x'" + content + "'"
		if c.tables != "app_" {
			literal = `'\x` + content + "'"
		}
		c.query(t, fmt.Sprintf("UPDATE %sevents SET content = %s WHERE number = %d", c.tables, literal, number))
	}
	for i, row := range c.view(t, "event_log", "number") {
		assert.Equal(t, i == 3, row["content"] != "", "%v", row)
	}
}

// What an earlier release has not stored is null, and not 0 or the time of something else.
func TestViewsShowFactsOnlyIfTheyAreStored(t *testing.T) {
	t.Parallel()
	for name, c := range consoles(t) {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			_, err := occurrence.Define[int]("ship", occurrence.JobOptions{}).Record(ctx, c.db, 1, &occurrence.RecordOptions{ID: "1"})
			require.NoError(t, err)
			claim := func() occurrence.Claimed {
				claimed, err := c.db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: shop, Worker: "w", Triggers: []string{"ship"}})
				require.NoError(t, err)
				require.Len(t, claimed, 1)
				return claimed[0]
			}
			_, err = c.db.FailOccurrence(ctx, occurrence.FailOccurrence{Scope: shop, Lease: claim().Lease, Error: "no", Never: true})
			require.NoError(t, err)
			_, err = c.db.RetryQuarantined(ctx, occurrence.RetryQuarantined{Scope: shop, ID: occurrence.ID(shop, "ship", "1"), Operator: "ann"})
			require.NoError(t, err)
			claim()
			job, err := c.db.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: shop, ID: occurrence.ID(shop, "ship", "1")})
			require.NoError(t, err)
			require.NotZero(t, job.ClaimedAt)
			require.NoError(t, relay.Send(countersign.WithCause(ctx, "message/pay/1"), c.db, relay.Message{Kind: "mail", Tenant: "eu"}))
			facts := func() []string {
				_, rows := c.query(t, "SELECT j.claimed_at, j.all_attempts, e.cause, e.tenant, e.has_origin FROM "+c.tables+"jobs j, "+c.tables+"pending_effects e")
				return rows[0]
			}
			assert.Equal(t, []string{shown(job.ClaimedAt), "2", "message/pay/1", "eu", "1"}, facts())

			without := "CAST(json_remove(CAST(acts AS TEXT), '$.ClaimedAt', '$.EarlierAttempts') AS BLOB)"
			if name == "postgres" {
				without = "convert_to(replace(replace(convert_from(acts, 'UTF8'), 'ClaimedAt', 'A'), 'EarlierAttempts', 'B'), 'UTF8')"
			}
			c.query(t, "UPDATE "+c.tables+"occurrences SET acts = "+without+" RETURNING number")
			c.query(t, "UPDATE "+c.tables+"outbox SET cause = NULL, tenant = NULL, has_origin = NULL RETURNING kind")
			assert.Equal(t, []string{"", "", "", "", "0"}, facts())
		})
	}
}

// Each subject in a view is that of the Go API, or null.
func TestSubjectsInViews(t *testing.T) {
	t.Parallel()
	for name, c := range consoles(t) {
		t.Run(name, func(t *testing.T) {
			prepareJobs(t, c.db)
			want, simple := map[string]string{}, 0
			expect := func(name string, s countersign.Subject, needsEscape bool) {
				if want[name] = string(s); needsEscape {
					want[name] = ""
				} else {
					simple++
				}
			}
			for _, r := range "é!\"#$%&'()*+,-./09:;<=>?@AZ[\\]^_`az{|}~ \n" {
				id := "x" + string(r)
				_, err := c.db.CommitOwner(t.Context(), durable.Commit{Owner: id, Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payloadOf("1")), Effects: []durable.Intent{{ID: id, Payload: payloadOf("1")}}})
				require.NoError(t, err)
				_, err = c.db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: id, Delivery: "d", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.LocalAtomic, Lease: 10 * time.Minute}})
				require.NoError(t, err)
				needsEscape := url.PathEscape(id) != id
				expect("effect "+id+"/"+id, countersign.NewSubject(countersign.EffectSubject, id, id), needsEscape)
				expect("delivery "+id, countersign.NewSubject(countersign.DeliverySubject, id), needsEscape && r != '/')
			}
			assert.Equal(t, 2*16+1, simple)
			for _, scope := range []countersign.Scope{shop, payments} {
				page, err := c.db.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: scope})
				require.NoError(t, err)
				for _, o := range page.Occurrences {
					if o.EndedAt.IsZero() || o.State == occurrence.Quarantined {
						expect(fmt.Sprint("job ", o.Trigger, "/", o.IdempotencyID, " ", shown(o.RecordedAt)), countersign.NewSubject(countersign.JobSubject, o.ID), name == "sqlite")
					}
				}
			}
			got := map[string]string{}
			for _, row := range c.view(t, "unfinished_work", "name") {
				id := row["kind"] + " " + row["name"]
				if row["kind"] == "job" {
					id += " " + row["since"]
				}
				got[id] = row["subject"]
			}
			assert.Equal(t, want, got)
		})
	}
}

// Postgres fails if it makes a text of other bytes than UTF-8, so the views must know them.
func TestOnlyTextIsShownAsText(t *testing.T) {
	t.Parallel()
	c := openConsole(t, "postgres", nil)
	edges := []byte("a\t\x00\x01\x7f\x80\x8f\x90\x9f\xa0\xbf\xc0\xc1\xc2\xdf\xe0\xe1\xec\xed\xee\xef\xf0\xf1\xf3\xf4\xf5\xff")
	var values []string
	for _, first := range edges {
		for _, second := range edges {
			for _, rest := range []string{"", "\x80", "\xbf\x80", "b", "\x80\x80\x80"} {
				values = append(values, fmt.Sprintf(`('\x%x'::bytea)`, string([]byte{first, second})+rest))
			}
		}
	}
	shown := 0
	for _, row := range c.rows(t, "SELECT pg_catalog.encode(b, 'hex') AS bytes, "+c.tables+"text_of(b) AS text FROM (VALUES "+strings.Join(values, ", ")+") v (b)") {
		content, err := hex.DecodeString(row["bytes"])
		require.NoError(t, err)
		want := ""
		if utf8.Valid(content) && !bytes.ContainsAny(content, "\x00\x01\x7f") {
			want = string(content)
			shown++
		}
		assert.Equal(t, want, row["text"], "%x", content)
	}
	assert.Greater(t, shown, 50)
}

// Each query of the guide finds what it promises, on both databases.
func TestQueriesOfTheGuide(t *testing.T) {
	t.Parallel()
	guide, err := os.ReadFile("../../../../docs/reference/queries.md")
	require.NoError(t, err)
	finds := map[string][]string{ // parts of the rows
		"Why is this customer's order stuck?": {
			"effect order-42/confirm queued it has failed, and is tried again mailbox full", "effect order-42/invoice queued it waits for effect confirm",
			"effect order-42/remind delayed its time has not come", "job print-label/order-42 waiting bob has paused its trigger", "job send-invoice/order-42 waiting no worker has claimed it",
			"job ship/order-42 quarantined an operator must retry or cancel it no parcels left", "job ship/order-42 waiting no worker has claimed it",
			"partition mailer/order-42 quarantined an operator must retry or skip event 0 no address", "effect order-42/thank queued it waits for effect confirm",
		},
		"What has failed since the deploy?": {
			"job ship/order-42 quarantined no parcels left 1", "job ship/order-43 waiting no parcels left 1", "effect order-42/confirm queued mailbox full 1", "effect order-43/confirm parked mailbox full",
			"delivery payments:payment-43 terminal_failure no such card", "partition mailer/order-42 quarantined no address 11", "partition mailer/order-43 retrying timeout 1",
		},
		"Was this message handled, and what did it do?": {`charge answered {"charged":1999}`, "order-42 committed", "job send-invoice/order-42 waiting", "gate effect_confirmed ch_1"},
		"What waits longest, and why?": {
			"job ship/order-46 waiting no worker has claimed it", "delivery payments:payment-42 effect_confirmed worker w handles it",
			"partition mailer/order-44 catching_up its observer catches up", "observer mailer behind runner h catches up",
		},
		"How much is there?": {"job ship 3 1 1 1", "effect mail 3 0 1 1", "partition mailer 0 0 1 1", "observer mailer 4 0 0 0"},
		"Who has changed something by hand?": {
			"ann cancel job/" + occurrence.ID(shop, "ship", "order-41") + " ordered twice", "bob pause trigger/default/default/print-label no paper", "ann close owner/order-44 moved away", "ann erase owner/order-45 asked for it",
		},
	}
	sections := strings.Split(string(guide), "\n## ")[1:]
	block := regexp.MustCompile("(?s)```sql\n(.*?);\n```")
	ago := regexp.MustCompile(`now\(\) - interval '(.*?)'`)
	for name, c := range newConsoles(t) {
		t.Run(name, func(t *testing.T) {
			prepare(t, c.db)
			// The views read the real clock. An hour more keeps the failed job waiting for its retry on a slow machine.
			c.query(t, "UPDATE "+c.tables+"occurrences SET due_at = due_at + 3600000000 WHERE idempotency_id = 'order-43' RETURNING number")
			asked := map[string]bool{}
			for _, section := range sections {
				title, text, _ := strings.Cut(section, "\n")
				for _, found := range block.FindAllStringSubmatch(text, -1) {
					query := strings.ReplaceAll(found[1], "countersign.", c.tables)
					if name == "sqlite" { // as the guide says
						query = ago.ReplaceAllString(query, "datetime('now', '-$1')")
					}
					asked[title] = true
					_, rows := c.query(t, query)
					text := ""
					for _, row := range rows {
						text += strings.Join(slices.DeleteFunc(row, func(value string) bool { return value == "" }), " ") + "\n"
					}
					for _, want := range finds[title] {
						assert.Contains(t, text, want, title)
					}
				}
			}
			assert.Equal(t, slices.Sorted(maps.Keys(finds)), slices.Sorted(maps.Keys(asked)))
		})
	}
}

// Every table and view has a comment, and the comments of both databases are the same.
func TestTablesAreExplained(t *testing.T) {
	t.Parallel()
	all := consoles(t)
	schema := strings.TrimSuffix(all["postgres"].tables, ".")
	server := map[string]string{}
	for _, row := range all["postgres"].rows(t, `SELECT c.relname AS "table", COALESCE(a.attname, '') AS "column", pg_catalog.obj_description(c.oid, 'pg_class') AS "of_table", d.description
		FROM pg_catalog.pg_class c
		LEFT JOIN pg_catalog.pg_description d ON d.objoid = c.oid AND d.classoid = 'pg_catalog.pg_class'::pg_catalog.regclass
		LEFT JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = d.objsubid AND d.objsubid > 0
		WHERE c.relnamespace = '`+schema+`'::pg_catalog.regnamespace AND c.relkind IN ('r', 'v')`) {
		assert.NotEmpty(t, row["of_table"], row["table"])
		server[strings.TrimSuffix(row["table"], "_versions")+"."+row["column"]] = row["description"]
	}
	file := map[string]string{}
	for _, row := range all["sqlite"].rows(t, "SELECT name, sql FROM sqlite_schema WHERE type IN ('table', 'view') AND name LIKE 'app\\_%' ESCAPE '\\'") {
		table := strings.TrimPrefix(row["name"], "app_")
		for _, added := range addedColumn.FindAllStringSubmatch(row["sql"], -1) {
			file[table+"."+added[1]] = added[2]
		}
		for line := range strings.Lines(addedColumn.ReplaceAllString(row["sql"], "")) {
			before, comment, found := strings.Cut(strings.TrimRight(line, "\n"), "-- ")
			column, _, _ := strings.Cut(strings.TrimSpace(before), " ")
			switch name := table + "." + column; {
			case !found || column == "" && len(file[name]) > 0 && strings.Contains(row["sql"], "\nFROM"): // inside a view
			case file[name] != "":
				file[name] += " " + comment
			default:
				file[name] = comment
			}
		}
	}
	delete(file, "schema.applied_at")                   // Postgres has a timestamp there
	file["owners.mode"] += ", 3 a key of sent messages" // SQLite can't change a comment, and says that at held_at
	assert.Greater(t, len(file), 200)
	for name, comment := range file {
		assert.Equal(t, comment, server[name], name)
	}
	assert.Len(t, server, len(file))
}

// addedColumn matches what ALTER TABLE ADD COLUMN puts into the text of a SQLite table: the column, and its comment.
var addedColumn = regexp.MustCompile(`, (\w+) \w+ /\* (.*?) \*/`)

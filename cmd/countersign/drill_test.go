package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/operating/connstring"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/command"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var shopLog = eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"})

// A badNight is a store in which a job, a partition, an effect and a payment are stuck.
type badNight struct {
	backend
	mailer   error // what the handler of the job returns
	observer eventlog.ObserverState
}

func newBadNight(t *testing.T, db *sqlite.Store) *badNight {
	t.Helper()
	ctx, n := t.Context(), &badNight{backend: db, mailer: occurrence.Never(errors.New("550 no such user\x1b[2J\nafter RCPT TO"))}
	_, err := once.Do(ctx, db, once.Message{Handler: "reserve-stock", ID: "order-42"}, func(ctx context.Context, tx *sqlite.Tx) (string, error) {
		return "reserved", tx.Record(ctx, "send-invoice", "order-42", "secret")
	})
	require.NoError(t, err)
	n.work(t)

	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("secret")}
	_, err = db.CommitOwner(ctx, durable.Commit{Owner: "order-42", Create: true, Inbox: durable.Inbox{ID: "pay"}, State: durable.Append(payload), Effects: []durable.Intent{{ID: "confirm", Kind: "mail", Payload: payload}}})
	require.NoError(t, err)
	effects, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	_, err = db.SettleEffects(ctx, relay.SettleEffects{Lease: effects[0].Lease, Failed: "confirm", Error: "template has no name", Park: true})
	require.NoError(t, err)

	_, err = db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "paid", Schema: []byte("true")}}})
	require.NoError(t, err)
	_, err = db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: shopLog, Events: []eventlog.Event{{Type: "paid", Source: "order-42", Content: []byte(`"secret"`)}, {Type: "paid", Source: "order-42", Content: []byte("2")}}})
	require.NoError(t, err)
	key := eventlog.ObserverKey{Sequence: shopLog, Name: "mailer"}
	n.observer, err = db.ClaimObserver(ctx, eventlog.ClaimObserver{Key: key, Holder: "h"})
	require.NoError(t, err)
	for range eventlog.MaxRetries + 1 {
		_, err = db.SaveObserver(ctx, eventlog.SaveObserver{Key: key, Fence: n.observer.Fence, Next: 2, Partitions: []eventlog.PartitionProgress{{Source: "order-42", Failed: true, Error: "amount is missing"}}})
		require.NoError(t, err)
	}

	admitted, err := db.AdmitDelivery(ctx, ack.AdmitDelivery{
		Key: "shop/payments:order-42", Delivery: "d-7", Owner: "w", Attempt: "a-1", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.ExternalWithKey, Lease: time.Minute},
	})
	require.NoError(t, err)
	_, err = db.RecordEvidence(ctx, ack.RecordEvidence{Key: "shop/payments:order-42", Owner: "w", FencingVersion: admitted.Record.FencingVersion, Steps: []ack.Step{{Event: ack.ResponseLost, Value: "timeout"}, {Event: ack.GiveBack}}})
	require.NoError(t, err)
	return n
}

func (n *badNight) work(t *testing.T) {
	t.Helper()
	w := occurrence.NewWorker(n.backend, countersign.DefaultScope(), occurrence.WorkerOptions{})
	occurrence.Handle(w, "send-invoice", func(context.Context, string, occurrence.Claimed) error { return n.mailer })
	_, err := w.RunDue(t.Context())
	require.NoError(t, err)
}

// An onCall knows only what the command prints, and what the other systems say.
type onCall struct {
	*testing.T
	commands int
}

// enters runs a line as it was printed, after it has filled in the words that a person must fill in.
func (o *onCall) enters(line string) (code int, out string) {
	o.Helper()
	o.commands++
	words := strings.Fields(line)
	require.Equal(o, "countersign", words[0])
	for i, word := range words {
		words[i] = map[string]string{"WHY": "it is repaired", "ID": "ch_1"}[word]
		if words[i] == "" {
			words[i] = word
		}
	}
	code, out, errs := runCommand(o.T, "", words[1:]...)
	o.Logf("$ %s\n%s%s", line, out, errs)
	require.Less(o, code, exitError, errs)
	return code, out
}

// after returns the command that was printed behind a text.
func (o *onCall) after(out, text string) string {
	o.Helper()
	_, rest, found := strings.Cut(out, text+":\n")
	require.True(o, found, "%q is not in\n%s", text, out)
	line, _, _ := strings.Cut(rest, "\n")
	return strings.TrimSpace(line)
}

// resolves finds out what is stuck, and why, and gets it going again.
func (o *onCall) resolves() {
	code, out := o.enters("countersign status")
	require.Equal(o, exitFound, code)
	_, list := o.enters(o.after(out, "4 need attention"))
	rows := strings.Split(strings.TrimSpace(list), "\n")[1:]
	require.Len(o, rows, 4)
	_, found := o.enters("countersign find order-42") // as a customer would ask
	for _, row := range rows {
		subject := strings.Fields(row)[0]
		_, story := o.enters("countersign show " + subject)
		assert.NotContains(o, story, "secret") // of no payload
		assert.NotContains(o, story, "\x1b")
		assert.Contains(o, found, strings.Replace(subject, "effect/order-42/confirm", "owner/order-42", 1))
		todo := ""
		switch kind, _, _ := strings.Cut(subject, "/"); kind {
		case "job":
			assert.Contains(o, story, `550 no such user\x1b[2J`)
			assert.Contains(o, story, "message/reserve-stock/order-42") // what has caused it
			_, message := o.enters("countersign show message/reserve-stock/order-42")
			assert.Contains(o, message, subject)
			todo = "to try it again"
		case "effect":
			assert.Contains(o, story, "template has no name")
			assert.Regexp(o, `requested +pay +mail`, story)
			todo = "to try it again"
		case "partition":
			assert.Contains(o, story, "amount is missing")
			assert.Contains(o, story, "paid, number 0")
			todo = "to leave it out for good"
		case "delivery":
			assert.Contains(o, story, "timeout")
			assert.Contains(o, story, "with the idempotency key ") // to look for it in the other system
			todo = "if its effect has happened"
		}
		code, _ := o.enters(o.after(story, todo))
		assert.Zero(o, code)
	}
	code, _ = o.enters("countersign status")
	assert.Zero(o, code)
	_, acts := o.enters("countersign acts")
	assert.Equal(o, 4, strings.Count(acts, "it is repaired"))
	assert.Less(o, o.commands, 20)
}

// isOver checks that everything goes on.
func (n *badNight) isOver(t *testing.T) {
	t.Helper()
	ctx := t.Context()
	n.mailer = nil
	n.work(t)
	done, err := n.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: countersign.DefaultScope(), State: occurrence.Completed})
	require.NoError(t, err)
	assert.Len(t, done.Occurrences, 1)
	effects, err := n.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	assert.Len(t, effects, 1)
	partitions, err := n.ReadPartitions(ctx, eventlog.ReadPartitions{Key: n.observer.Key, Due: true})
	require.NoError(t, err)
	require.Len(t, partitions, 1)
	assert.EqualValues(t, 1, partitions[0].From)
	record, err := n.GetEvidence(ctx, "shop/payments:order-42")
	require.NoError(t, err)
	assert.Equal(t, ack.EffectConfirmed, record.State)
	assert.Equal(t, "ch_1", record.Evidence)
}

func newSQLiteNight(t *testing.T) *badNight {
	t.Helper()
	name := filepath.Join(t.TempDir(), "shop.db")
	t.Setenv(databaseVariable, name)
	db, err := sqlite.Open(t.Context(), name, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return newBadNight(t, db)
}

// Whoever is on call finds out what is stuck, understands it and resolves it, with what the command prints.
func TestDrill(t *testing.T) {
	n := newSQLiteNight(t)
	(&onCall{T: t}).resolves()
	n.isOver(t)
}

// Whoever mistypes a command learns what is wrong.
func TestMistakesAreExplained(t *testing.T) {
	newSQLiteNight(t)
	for _, c := range [][2]string{
		{"list mail", `"mail" is neither a record name, such as job/ID, nor the name of a job kind (see countersign list -h)` + "\n  to look for an id: countersign find mail"},
		{"status mail", `the argument "mail" was taken for the database`},
		{"list send-invoice", "quarantined"},
		{"list -state cancelled job", "nothing"},
		{"show send-invoice", "trigger/default/default/send-invoice"},
		{"skip -reason r partition/shop/eu/log/mailer/order-42", "-seen is missing: it says what you have looked at. To see the whole command: countersign show partition/shop/eu/log/mailer/order-42"},
		{"resolve -absent -reason r delivery/shop%2Fpayments:order-42", "-seen is missing"},
		{"pause -reason r send-invoice", "trigger/default/default/send-invoice is now paused"},
		{"cancel -reason r " + invoiceJob, "is now cancelled"},
		{"find order", "nothing"},
		{"find -json " + strings.TrimPrefix(invoiceJob, "job/"), `"subject":"` + invoiceJob + `"`},
	} {
		_, out, errs := runCommand(t, "", strings.Fields(c[0])...)
		assert.Contains(t, out+errs, c[1], c[0])
	}
	_, out, _ := runCommand(t, "", "list", "send-invoice")
	assert.Contains(t, out, "countersign list -state waiting send-invoice")
}

var invoiceJob = "job/" + occurrence.ID(countersign.DefaultScope(), "send-invoice", "order-42")

// A dry run says what would be, and changes nothing. Neither do refused acts.
func TestDryRunsChangeNothing(t *testing.T) {
	newSQLiteNight(t)
	_, before, _ := runCommand(t, "", "export")
	_, list, _ := runCommand(t, "", "list", "-json")
	actions := map[ops.Action][]string{ops.Found: {"resolve", "-evidence", "e"}, ops.Absent: {"resolve", "-absent"}, ops.GiveUp: {"resolve", "-give-up"}}
	tried := 0
	for line := range strings.Lines(list) {
		var i ops.Item
		require.NoError(t, json.Unmarshal([]byte(line), &i))
		for _, a := range i.Actions {
			args := actions[a]
			if args == nil {
				args = []string{string(a)}
			}
			if i.Seen != "" && a != ops.Retry {
				args = append(args, "-seen", i.Seen)
			}
			args = append(args, "-dry-run", "-json", string(i.Subject), "-reason", "r")
			code, out, errs := runCommand(t, "", args...)
			require.Zero(t, code, "%s: %s", args, errs)
			assert.Contains(t, out, `"dry_run":true`)
			assert.NotContains(t, out, `"state":"`+i.State+`"`, args)
			tried++
		}
	}
	assert.Equal(t, 9, tried)
	for _, c := range []struct {
		code int
		args string
	}{
		{0, "close -dry-run -reason r owner/order-42"},
		{exitFound, "erase -dry-run -reason r owner/order-42"}, // an effect is pending
		{0, "pause -dry-run -reason r trigger/default/default/send-invoice"},
		{0, "prune -dry-run -answers 30d -jobs 12h"},
		{exitFound, "retry -reason r job/" + strings.Repeat("0", 64)},
		{exitFound, "retry -reason r effect/order-42/none effect/order-42/nobody"},
		{exitFound, "skip -reason r -seen 1 partition/shop/eu/log/mailer/order-42"},
		{exitFound, "resolve -absent -reason r -seen 1 delivery/shop%2Fpayments:order-42"},
		{exitError, "resolve -absent -reason r delivery/shop%2Fpayments:order-42"},
		{exitError, "resolve -absent -give-up -reason r -seen 1 delivery/shop%2Fpayments:order-42"},
		{exitError, "resolve -evidence ID -reason r -seen 1 delivery/shop%2Fpayments:order-42"}, {exitError, "retry -reason WHY effect/order-42/confirm"},
		{exitError, "retry -reason r owner/order-42"}, {exitError, "retry effect/order-42/confirm"}, {exitError, "retry -reason r"}, {exitError, "prune -jobs 3x"},
		{exitFound, "show owner/nobody"}, {exitError, "show nobody"}, {exitError, "list -state tired"}, {exitError, "show"},
	} {
		code, out, errs := runCommand(t, "", strings.Fields(c.args)...)
		assert.Equal(t, c.code, code, "%s\n%s%s", c.args, out, errs)
		assert.NotEmpty(t, out+errs, c.args)
	}
	_, after, _ := runCommand(t, "", "export")
	assert.Equal(t, before, after)
}

func TestPayloadsAreShownOnRequest(t *testing.T) {
	newSQLiteNight(t)
	for _, subject := range []string{"message/reserve-stock/order-42", "effect/order-42/confirm", "partition/shop/eu/log/mailer/order-42"} {
		_, out, errs := runCommand(t, "", "show", "-payload", subject)
		assert.Contains(t, out, "secret", errs)
		_, out, _ = runCommand(t, "", "show", "-json", subject)
		assert.NotContains(t, out, "payload")
	}
}

// What migrate prints makes the same tables as migrate itself.
func TestMigrate(t *testing.T) {
	name := filepath.Join(t.TempDir(), "new.db")
	code, script, errs := runCommand(t, "", "migrate", "-dry-run", name)
	require.Zero(t, code, errs)
	require.NoFileExists(t, name)
	other, err := sqlite.Open(t.Context(), filepath.Join(t.TempDir(), "other.db"), &sqlite.Options{Prefix: "other_"})
	require.NoError(t, err)
	_, err = other.DB().ExecContext(t.Context(), script)
	require.NoError(t, err)
	path := ""
	require.NoError(t, other.DB().QueryRowContext(t.Context(), "SELECT file FROM pragma_database_list").Scan(&path))
	require.NoError(t, other.Close())
	code, script, errs = runCommand(t, "", "migrate", "-dry-run", path)
	require.Zero(t, code, errs)
	assert.Equal(t, "-- the tables are up to date\n", script, "people run the output as SQL")
	for file, want := range map[string][]string{name: {"created", "up to date"}, path: {"up to date"}} {
		for _, text := range want {
			code, out, errs := runCommand(t, "", "migrate", file)
			require.Zero(t, code, errs)
			assert.Contains(t, out, text)
		}
	}
}

// The tables can be in the file of an application, which is not in the mode that the store needs.
func TestMigrateAnExistingFile(t *testing.T) {
	name := filepath.Join(t.TempDir(), "app.db")
	db, err := sql.Open("sqlite", name)
	require.NoError(t, err)
	_, err = db.ExecContext(t.Context(), "CREATE TABLE orders (id)")
	require.NoError(t, errors.Join(err, db.Close()))
	for _, c := range [][]string{{"CREATE TABLE", "migrate", "-dry-run", name}, {"created", "migrate", name}, {"up to date", "migrate", name}, {"nothing waits", "status", name}} {
		code, out, errs := runCommand(t, "", c[1:]...)
		assert.Zero(t, code, errs)
		assert.Contains(t, out, c[0])
	}
}

// What only reads can't write, where the database has that.
func TestReadingIsReadingOnly(t *testing.T) {
	name := filepath.Join(t.TempDir(), "shop.db")
	created, err := openForTest(t, name, "", command.Create)
	require.NoError(t, err)
	require.NoError(t, created.Close())
	for _, database := range []string{name, serverenv.Postgres.Address(t)} {
		if connstring.IsPostgres(database) {
			created, err := openForTest(t, database, "", command.Create)
			require.NoError(t, err)
			require.NoError(t, created.Close())
		}
		db, err := openForTest(t, database, "", command.Read)
		require.NoError(t, err)
		_, err = db.CreateOwner(t.Context(), durable.CreateOwner{Owner: "never", Mode: durable.Snapshot})
		assert.ErrorAs(t, err, new(*store.ReadOnlyError))
		require.NoError(t, db.Close())
	}
}

func TestHelp(t *testing.T) {
	for _, name := range commandNames(t) {
		assert.Regexp(t, "For example:\n\n  countersign "+name+` \S`, succeed(t, name, "-h"))
	}
}

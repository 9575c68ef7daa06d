//go:build unix

package upgrade

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	workerVariable = "COUNTERSIGN_TEST_WORKER" // names the process
	notesVariable  = "COUNTERSIGN_TEST_NOTES"  // set for a version that has the next step of the schema
)

var (
	workOwners = []string{"a", "b", "c", "d"}
	workPlace  = countersign.Namespace{EventStore: "work", Name: "eu"}
)

// A version is a process that works on a store.
type version struct {
	*exec.Cmd
	name  string
	stdin io.Closer
	steps chan struct{}
	total atomic.Int64
	ended chan error
}

func start(t *testing.T, program, name string, at processes.Place, env ...string) *version {
	v := &version{Cmd: processes.Command(t, program, "TestWorkingVersion", at, append(env, workerVariable+"="+name)...), name: name, steps: make(chan struct{}, 1<<20), ended: make(chan error, 1)}
	stdin, err := v.StdinPipe()
	require.NoError(t, err)
	v.stdin = stdin
	stdout, err := v.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, v.Start())
	go func() {
		var rest strings.Builder
		for lines := bufio.NewScanner(stdout); lines.Scan(); {
			if lines.Text() == "step" {
				v.total.Add(1)
				v.steps <- struct{}{}
			} else {
				fmt.Fprintln(&rest, lines.Text())
			}
		}
		err := v.Wait()
		if err != nil {
			err = fmt.Errorf("%s: %w\n%s", name, err, rest.String())
		}
		v.ended <- err
	}()
	return v
}

// reach waits until the process has done so many more steps.
func (v *version) reach(t *testing.T, more int) {
	t.Helper()
	for len(v.steps) > 0 {
		<-v.steps
	}
	for range more {
		select {
		case <-v.steps:
		case err := <-v.ended:
			require.NoError(t, err)
			require.Fail(t, "the process has ended by itself", v.name)
		case <-time.After(processes.Patience):
			require.Fail(t, "the process hangs", v.name)
		}
	}
}

// stop lets the process finish its steps.
func (v *version) stop(t *testing.T) int {
	t.Helper()
	_ = v.stdin.Close()
	require.NoError(t, <-v.ended)
	return int(v.total.Load())
}

// Processes of this version work on a store while the next version migrates it, and after that with processes that write to what it
// has added.
func TestManyProcessesWorkWhileTheNextVersionMigrates(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	next := nextProgram(t)
	processes.AtEachPlace(t, func(t *testing.T, at processes.Place) {
		migrate := func() {
			var migrating sync.WaitGroup
			for range 2 {
				migrating.Go(func() { migrateToNext(t, next, at) })
			}
			migrating.Wait()
			require.False(t, t.Failed())
		}
		steps, noted := sideBySide(t, at, os.Args[0], migrate, notesVariable+"=yes")
		db, err := at.Open(t.Context())
		require.NoError(t, err)
		defer func() { require.NoError(t, db.Close()) }()
		checkWork(t, db, steps)
		checkNotes(t, db, noted)
	})
}

// sideBySide runs processes of an older version, calls migrate, and then runs as many processes of this version beside them. It returns
// how many steps all of them, and the newer ones, have done.
func sideBySide(t *testing.T, at processes.Place, older string, migrate func(), env ...string) (all, ofNewer int) {
	steps := 2 * len(workOwners) // each process writes to each owner
	const each = 2
	if at.Kind == "mongo" {
		steps = len(workOwners) // its steps take longest
	}
	var olds, news []*version
	for n := range each {
		olds = append(olds, start(t, older, fmt.Sprint("old-", n), at))
	}
	for _, v := range olds {
		v.reach(t, steps)
	}
	migrate()
	for n := range each {
		news = append(news, start(t, os.Args[0], fmt.Sprint("new-", n), at, env...))
	}
	for _, v := range slices.Concat(news, olds) {
		v.reach(t, steps)
	}
	for _, v := range news {
		ofNewer += v.stop(t)
	}
	for _, v := range olds {
		v.reach(t, steps)
		all += v.stop(t)
	}
	return all + ofNewer, ofNewer
}

// TestWorkingVersion is a process of sideBySide. It works until its input ends.
func TestWorkingVersion(t *testing.T) {
	db, _ := processes.Open(t)
	defer func() { require.NoError(t, db.Close()) }()
	prepareWork(t, db)
	name, isNext := os.Getenv(workerVariable), os.Getenv(notesVariable) != ""
	stopped := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		close(stopped)
	}()
	w := worker{T: t, db: db, name: name}
	for n := 0; !t.Failed(); n++ {
		select {
		case <-stopped:
			return
		default:
		}
		id := fmt.Sprint(name, "/", n)
		if owner := workOwners[n%len(workOwners)]; w.write(owner, id) && w.settle() && (!isNext || w.note(owner, id)) {
			fmt.Println("step")
		}
	}
}

func prepareWork(t *testing.T, db processes.Database) {
	ctx := t.Context()
	for _, owner := range workOwners {
		_, err := db.CreateOwner(ctx, durable.CreateOwner{Owner: owner, Mode: durable.EventHistory})
		require.NoError(t, err)
	}
	_, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: workPlace.EventStore, Types: []eventlog.EventType{{ID: "done", Schema: []byte("true")}}})
	require.NoError(t, err)
	_, err = db.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: workPlace.EventStore, Triggers: []trigger.Trigger{{ID: "job", Schema: []byte("true")}}})
	require.NoError(t, err)
	_, err = db.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: workPlace.Scope(), Trigger: "job", LiveLeases: 100})
	require.NoError(t, err)
}

// A worker works on a store. Its methods return false after an error.
type worker struct {
	*testing.T
	db   processes.Database
	name string
}

// write commits to an owner, and records an event, its receipt and a job in one transaction.
func (w worker) write(owner, id string) bool {
	ctx, payload := context.Background(), durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(id)}
	for {
		head, err := w.db.LoadOwner(ctx, durable.LoadOwner{Owner: owner, Parts: &durable.Parts{}})
		if err == nil {
			_, err = w.db.CommitOwner(ctx, durable.Commit{
				Owner: owner, ExpectedPosition: head.Position, Inbox: durable.Inbox{ID: id}, State: durable.Append(payload),
				Effects: []durable.Intent{{ID: id, Payload: payload}}, Latest: []durable.Latest{{Name: "last", Payload: payload}},
			})
		}
		if errors.Is(err, countersign.ErrConflict) {
			continue // another worker was first
		}
		if !assert.NoError(w, err) {
			return false
		}
		break
	}
	done := receipt.AppendWithReceipt{AppendEvents: eventlog.AppendEvents{Sequence: eventlog.Log(workPlace), Events: []eventlog.Event{{Type: "done", Source: id, Content: []byte("1")}}}, Occurrence: id, Effect: "e"}
	err := store.Atomically(ctx, w.db, func(ctx context.Context, tx store.Backend) error {
		if _, err := receipt.Append(ctx, tx, done); err != nil {
			return err
		}
		recorded, err := tx.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: workPlace.Scope(), Records: []occurrence.Record{{Trigger: "job", IdempotencyID: id, Payload: []byte("1")}}})
		if err == nil {
			err = recorded[0].Err
		}
		return err
	})
	if !assert.NoError(w, err) {
		return false
	}
	again, err := receipt.Append(ctx, w.db, done)
	return assert.NoError(w, err) && assert.True(w, again.AlreadyRecorded)
}

// settle handles jobs, and publishes effects, of any process.
func (w worker) settle() bool {
	ctx := context.Background()
	jobs, err := w.db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: workPlace.Scope(), Worker: w.name, Max: 2, Lease: occurrence.MaxLease})
	for _, job := range jobs {
		_, e := w.db.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: workPlace.Scope(), Lease: job.Lease})
		err = errors.Join(err, e)
	}
	owners, e := w.db.ClaimEffects(ctx, relay.ClaimEffects{Relay: w.name, Lease: relay.MaxLease})
	err = errors.Join(err, e)
	for _, owner := range owners {
		published := relay.SettleEffects{Lease: owner.Lease}
		for _, p := range owner.Publications {
			published.Results = append(published.Results, relay.Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
		}
		_, e := w.db.SettleEffects(ctx, published)
		err = errors.Join(err, e)
	}
	return assert.NoError(w, err)
}

// What the next version knows of its tables.
var (
	notes  = &driver.Table{Name: "notes", Columns: []driver.Column{{Name: "note", Type: driver.Text}, {Name: "author", Type: driver.Text}}, Key: 1}
	latest = func() *driver.Table {
		t := *tableOf("latest_values")
		t.Columns = append(slices.Clone(t.Columns), driver.Column{Name: "note", Type: driver.Text, Optional: true})
		t.Indexes = []*driver.Index{{Name: "latest_values_note", Columns: []int{len(t.Columns) - 1, 0, 1}}}
		return &t
	}()

	ownerByID  = &driver.Query{Table: tableOf("owners"), Index: tableOf("owners").Indexes[0], Equal: 1, Lock: true}
	setNote    = &driver.Change{Kind: driver.Update, Table: latest, Set: []int{len(latest.Columns) - 1}}
	insertNote = &driver.Change{Kind: driver.Insert, Table: notes}
	byNote     = &driver.Query{Table: latest, Index: latest.Indexes[0], Equal: 1}
)

func tableOf(name string) *driver.Table {
	all := engine.Tables()
	return all[slices.IndexFunc(all, func(t *driver.Table) bool { return t.Name == name })]
}

// note writes to what only the next version has.
func (w worker) note(owner, id string) bool {
	err := engine.DriverOf(processes.EngineOf(w.db)).Transact(context.Background(), func(ctx context.Context, tx driver.Tx) error {
		found := driver.Read{Query: ownerByID, LookUps: driver.Rows{Width: 1, Values: []any{owner}}}
		if err := tx.Read(ctx, &found); err != nil {
			return err
		}
		return tx.Write(ctx, driver.Write{Change: setNote, Rows: driver.Rows{Width: 3, Values: []any{found.Found.Row(0)[0], "last", id}}},
			driver.Write{Change: insertNote, Rows: driver.Rows{Width: 2, Values: []any{id, w.name}}})
	})
	return assert.NoError(w, err)
}

// checkWork finishes what is left, and checks that nothing of the steps is lost or doubled.
func checkWork(t *testing.T, db processes.Database, steps int) {
	ctx, rest := t.Context(), worker{T: t, db: db, name: "rest"}
	isLeft := func() bool {
		backlog, err := db.ReadBacklog(ctx)
		require.NoError(t, err)
		waiting, err := db.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: workPlace.Scope(), State: occurrence.Waiting})
		require.NoError(t, err)
		return len(backlog)+len(waiting.Occurrences) > 0
	}
	for isLeft() {
		require.True(t, rest.settle())
	}
	committed := 0
	for _, owner := range workOwners {
		img, err := durable.Recover(ctx, db, owner)
		require.NoError(t, err)
		committed += int(img.Position) //nolint:gosec // it is small
		assert.Len(t, img.Receipts, int(img.Position))
	}
	assert.Equal(t, steps, committed, "commits")
	events := 0
	for _, err := range eventlog.Events(ctx, db, eventlog.ReadEvents{Sequence: eventlog.Log(workPlace)}) {
		require.NoError(t, err)
		events++
	}
	assert.Equal(t, steps, events, "events")
	jobs, err := db.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: workPlace.Scope(), Limit: occurrence.MaxPageLimit})
	require.NoError(t, err)
	assert.Len(t, jobs.Occurrences, steps, "jobs")
	for _, job := range jobs.Occurrences {
		assert.Equal(t, occurrence.Completed, job.State)
		assert.EqualValues(t, 1, job.Epoch, "a job was claimed twice")
	}
	checkRecords(t, db)
}

// checkNotes reads what the next version has written. Older processes have written to the same rows since.
func checkNotes(t *testing.T, db processes.Database, steps int) {
	all := 0
	for _, err := range engine.Rows(t.Context(), processes.EngineOf(db), notes) {
		require.NoError(t, err)
		all++
	}
	assert.Equal(t, steps, all, "notes")
	values := 0
	for row, err := range engine.Rows(t.Context(), processes.EngineOf(db), latest) {
		require.NoError(t, err)
		note, _ := row[len(row)-1].(string)
		if !assert.NotEmpty(t, note, "an older process has deleted what it doesn't know") {
			continue
		}
		found := driver.Read{Query: byNote, LookUps: driver.Rows{Width: 1, Values: []any{note}}}
		require.NoError(t, engine.DriverOf(processes.EngineOf(db)).Read(t.Context(), &found))
		assert.Equal(t, row, found.Found.Values, "by the new index")
		values++
	}
	assert.Len(t, workOwners, values)
}

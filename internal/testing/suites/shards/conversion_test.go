//go:build unix

package shards

import (
	"bytes"
	"context"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/harness/tour"
	"github.com/countersign/countersign/internal/testing/release/conversion/testdata/scenario"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/internal/testing/release/stored"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// A converter has the programs that the tests of the conversion run.
type converter struct {
	cluster
	command string // countersign
}

// testStoreOfRelease is nil without the build tag releases.
var testStoreOfRelease func(converter, *testing.T)

func (c cluster) testConversion(t *testing.T) {
	v := converter{cluster: c, command: buildCommand(t)}
	if testStoreOfRelease != nil {
		t.Run("beside the newest release", func(t *testing.T) {
			t.Parallel()
			testStoreOfRelease(v, t)
		})
	}
	for name, test := range map[string]func(*testing.T){
		"is killed and goes on":       v.testKilled,
		"after one for three shards":  v.testOtherChunks,
		"mistakes":                    v.testMistakes,
		"of a store of 72a88a7":       v.testFirstFormat,
		"by an import from SQLite":    v.testImport,
		"beside a forgotten instance": v.testForgottenInstance,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t)
		})
	}
}

func buildCommand(t *testing.T) string {
	t.Helper()
	program := filepath.Join(t.TempDir(), "program")
	output(t, exec.CommandContext(t.Context(), "go", "build", "-ldflags=-s", "-o", program, "../../../../cmd/countersign"))
	return program
}

func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, "%v: %.2000s%s", cmd.Args, out, &stderr)
	return string(out)
}

func address(host, database string) string { return "mongodb://" + host + "/" + database }

func (v converter) start(t *testing.T, args ...string) *exec.Cmd {
	return exec.CommandContext(t.Context(), v.command, args...) //nolint:gosec // built by the test
}

func (v converter) run(t *testing.T, args ...string) string {
	t.Helper()
	return output(t, v.start(t, args...))
}

// requireSame compares the store's export with an earlier one, and verifies the store.
func (v converter) requireSame(t *testing.T, before string, where ...string) {
	t.Helper()
	after := v.run(t, append([]string{"export"}, where...)...)
	require.Equal(t, strings.Split(before, "\n"), strings.Split(after, "\n"))
	v.run(t, append([]string{"verify"}, where...)...)
}

// fillEveryTable begins with the records of the release's fixture, which has every column of that release.
func fillEveryTable(t *testing.T, db processes.Database) {
	ctx := t.Context()
	export := bytes.NewReader(stored.ReadFile(t, "../../upgrade/testdata/0.1.0/export.jsonl.gz"))
	require.NoError(t, storeadmin.Import(ctx, processes.EngineOf(db), export))
	tour.Take(t, db)

	_, err := occurrence.Define[int]("unique", occurrence.JobOptions{}).Record(ctx, db, 1, &occurrence.RecordOptions{UniqueKey: "k"})
	require.NoError(t, err)
	claim, err := db.ClaimObserver(ctx, eventlog.ClaimObserver{Key: projection.Key("paged"), Holder: "h"})
	require.NoError(t, err)
	large := proof.Checkpoint{Through: 1, ProjectionVersion: 1, Entries: []proof.Entry{{EntityID: "a", Value: strings.Repeat("v", 17<<10)}}}
	require.NoError(t, db.SaveCheckpoint(ctx, projection.SaveCheckpoint{Projection: "paged", Owner: "effects", Checkpoint: large, Fence: claim.Fence}))

	letters := port.Of(db).Letters()
	origin := deadletter.Origin{Key: "h:m", MessageID: "m", Delivery: "d"}
	require.NoError(t, errorOf(letters.KeepLetter(ctx, deadletter.Letter{Origin: origin, Content: deadletter.Content{Body: []byte("body")}})))
	require.NoError(t, errorOf(letters.CountFailure(ctx, deadletter.Message{Handler: "h", ID: "m"}, "failed")))

	require.NoError(t, store.Atomically(ctx, db, func(ctx context.Context, tx store.Backend) error {
		return tx.(once.Tx).RecordAnswer(ctx, once.Record{Key: once.Key{Handler: "h", ID: "undated", KeepsID: true}})
	}))

	limited := countersign.Application("limited")
	keyed := &occurrence.RecordOptions{Scope: limited, LimitKey: "k", DataSubject: "customer/1"}
	require.NoError(t, errorOf(occurrence.Define[int]("limited", occurrence.JobOptions{}).Record(ctx, db, 1, keyed)))
	limits := map[string][]occurrence.LimitDefinition{"limited": {{Name: "l", LimitOptions: occurrence.LimitOptions{Concurrency: 1, PerKey: true}}}}
	require.NoError(t, errorOf(db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: limited, Worker: "w", Limits: limits})))

	newJob := backendtest.NewJobRow{"number": int64(-1), "kind": "invoice", "payload": "1", "event_store": "with rows"}
	require.NoError(t, engine.DriverOf(processes.EngineOf(db)).Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		return tx.Write(ctx, backendtest.InsertNewJobs(time.Now(), newJob))
	}))

	for _, table := range engine.Tables() {
		rows := 0
		for _, err := range engine.Rows(ctx, processes.EngineOf(db), table) {
			require.NoError(t, err)
			rows++
		}
		require.Positive(t, rows, "add a row of %s here", table.Name)
	}
}

// earlier are the ids of the records that beginWork leaves.
var earlier = peer.IDs("earlier", 4)

func do(t *testing.T, by peer.Peer, verb peer.Verb, ids ...string) []string {
	t.Helper()
	done, err := by.Do(t.Context(), verb, ids...)
	require.NoError(t, err, verb)
	return done
}

// beginWork leaves records, and jobs and effects that are due.
func beginWork(t *testing.T, by peer.Peer) {
	do(t, by, peer.Prepare)
	for _, verb := range peer.Writes {
		require.Equal(t, earlier, do(t, by, verb, earlier...))
	}
}

// finishWork finds the duplicates of beginWork, adds to the same owners, sequences and queues, and does each job and effect once.
func (v converter) finishWork(t *testing.T, database string) {
	s := open(t, v.URI(), database)
	require.NotContains(t, v.countDocuments(t, s), 0, "a shard has no documents")
	worker := peer.Worker{DB: s, Name: "sharded"}
	later := peer.IDs("later", len(earlier)+1)
	all := slices.Concat(earlier, later)
	for _, verb := range peer.Writes {
		assert.Equal(t, later, do(t, worker, verb, all...), verb)
	}
	do(t, worker, peer.Finish, earlier...)
	assert.ElementsMatch(t, all, do(t, worker, peer.Publish))
	assert.ElementsMatch(t, slices.Concat(all, peer.Prefixed("after-", all)), do(t, worker, peer.Work))
	v.run(t, "verify", address(v.Routers[1].Host, database))
}

// killAfter runs the conversion until it has sent a command, and kills it before its next one.
func (v converter) killAfter(t *testing.T, database, command string) {
	t.Helper()
	wire := newTripwire(t, v.Routers[0].Host, command)
	cmd := v.start(t, "migrate", "-shard", address(wire.host, database))
	var out bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &out
	require.NoError(t, cmd.Start())
	ended := make(chan error)
	go func() { ended <- cmd.Wait() }()
	select {
	case err := <-ended:
		t.Fatalf("the conversion has ended without %s: %v\n%s", command, err, &out)
	case <-wire.tripped:
		require.NoError(t, cmd.Process.Kill())
		require.EqualError(t, <-ended, "signal: killed")
	}
}

func (v converter) testMistakes(t *testing.T) {
	mistyped := address(v.Routers[0].Host, "shpo")
	assert.Contains(t, v.run(t, "migrate", "-shard", "-dry-run", mistyped), `"shpo" has no store`)
	assert.Contains(t, v.run(t, "migrate", "-shard", mistyped), `"shpo" had no store`)
	assert.Contains(t, v.run(t, "migrate", "-shard", mistyped), `the store in the database "shpo"`)

	shard := address(v.Sets[0].Primary.Host, "direct")
	for _, args := range [][]string{{shard}, {"-dry-run", shard}} {
		out, err := v.start(t, append([]string{"migrate", "-shard"}, args...)...).CombinedOutput()
		assert.Error(t, err, args)
		assert.Contains(t, string(out), "mongos")
	}
}

// A conversion that was refused leaves the empty collection, with a chunk for each shard that the cluster had then.
func (v converter) testOtherChunks(t *testing.T) {
	const database = "other_chunks"
	beginWork(t, peer.Worker{DB: open(t, v.URI(), database), Name: "unsharded"})
	admin := connect(t, v.URI()).Database("admin")
	const namespace = database + "." + shardedCollection
	for _, command := range []bson.D{
		{{Key: "shardCollection", Value: namespace}, {Key: "key", Value: bson.M{"p": 1}}},
		{{Key: "split", Value: namespace}, {Key: "middle", Value: bson.M{"p": int32(21845)}}},
		{{Key: "split", Value: namespace}, {Key: "middle", Value: bson.M{"p": int32(43690)}}},
	} {
		require.NoError(t, admin.RunCommand(t.Context(), command).Err())
	}
	v.shard(t, database)
	v.finishWork(t, database)
}

func (v converter) testKilled(t *testing.T) {
	const database = "killed"
	where := address(v.Routers[0].Host, database)
	s := open(t, v.Routers[0].URI(), database)
	fillEveryTable(t, s)
	for _, command := range []string{"shardCollection", "moveRange"} {
		v.killAfter(t, database, command)
	}
	beginWork(t, peer.Worker{DB: open(t, v.Routers[0].URI(), database), Name: "unsharded"}) // the store can still be used
	before := v.run(t, "export", where)

	commands := []string{"insert", "collMod", "commitTransaction", "create", "renameCollection"}
	if tier.IsThorough() {
		// This leaves a transaction open, and the next run waits until the server has ended it.
		commands = slices.Insert(commands, 2, "insert")
	}
	for _, command := range commands {
		v.killAfter(t, database, command)
		_, err := mongo.Open(t.Context(), where, nil)
		require.ErrorAs(t, err, new(*store.UnusableError), command)
		require.ErrorContains(t, err, "migrate -shard", command)
	}
	v.run(t, "migrate", "-shard", where)
	v.requireSame(t, before, where)
	v.finishWork(t, database)
	v.run(t, "migrate", "-shard", where)
}

// requireWritesNothing tries new records and duplicates, and the jobs and effects that are due.
func requireWritesNothing(t *testing.T, forgotten peer.Peer) {
	t.Helper()
	for _, verb := range peer.Writes {
		done, err := forgotten.Do(t.Context(), verb, "n0/forgotten")
		assert.Error(t, err, verb)
		assert.Empty(t, done, verb)
		done, _ = forgotten.Do(t.Context(), verb, earlier...) // an error, or the duplicates are found
		assert.Empty(t, done, verb)
	}
	for _, verb := range []peer.Verb{peer.Work, peer.Publish} {
		done, _ := forgotten.Do(t.Context(), verb) // an error, or nothing is due
		assert.Empty(t, done, verb)
	}
}

func (v converter) convertTwiceAtOnce(t *testing.T, database string, flags ...string) {
	var running sync.WaitGroup
	for _, router := range v.Routers {
		running.Go(func() {
			args := slices.Concat([]string{"migrate", "-shard"}, flags, []string{address(router.Host, database)})
			out, err := v.start(t, args...).CombinedOutput()
			assert.NoError(t, err, "%s", out)
		})
	}
	running.Wait()
}

// A process of this version writes all the time while the store is converted.
func (v converter) testForgottenInstance(t *testing.T) {
	const database = "forgotten"
	s := open(t, v.Routers[1].URI(), database)
	forgotten := peer.Worker{DB: s, Name: "forgotten"}
	beginWork(t, forgotten)
	require.NoError(t, commit(t.Context(), s, "busy", 0))
	acknowledged := make(chan int, 1)
	go func() {
		position := 1
		for commit(t.Context(), s, "busy", position) == nil {
			position++
			time.Sleep(20 * time.Millisecond)
		}
		acknowledged <- position
	}()
	v.run(t, "migrate", "-shard", address(v.Routers[0].Host, database))
	busy, err := open(t, v.URI(), database).LoadOwner(t.Context(), durable.LoadOwner{Owner: "busy"})
	require.NoError(t, err)
	assert.Len(t, busy.History, <-acknowledged)

	requireWritesNothing(t, forgotten)
	// A refusal would make a consumer give up its message.
	for name, request := range map[string]func(context.Context) error{
		"commit": func(ctx context.Context) error { return commit(ctx, s, "busy", len(busy.History)) },
		"record": func(ctx context.Context) error { return errorOf(forgotten.Do(ctx, peer.Record, "n0/forgotten")) },
		"append": func(ctx context.Context) error { return errorOf(forgotten.Do(ctx, peer.Append, "n0/forgotten")) },
		"handle": func(ctx context.Context) error { return errorOf(forgotten.Do(ctx, peer.Handle, "n0/forgotten")) },
		"answer": func(ctx context.Context) error { return errorOf(s.ReadAnswer(ctx, "peer", earlier[0])) },
		"InTx": func(ctx context.Context) error {
			return s.InTx(ctx, func(ctx context.Context, tx *mongo.Tx) error {
				return errorOf(tx.LoadOwner(ctx, durable.LoadOwner{Owner: "busy"}))
			})
		},
		"load": func(ctx context.Context) error { return errorOf(s.LoadOwner(ctx, durable.LoadOwner{Owner: "busy"})) },
	} {
		err := request(t.Context())
		assert.ErrorIs(t, err, countersign.ErrRetryable, name)
		assert.ErrorContains(t, err, "sharded layout", name)
	}
	v.finishWork(t, database)
}

func (v converter) testFirstFormat(t *testing.T) {
	const database = "first_format"
	dump := stored.ReadFile(t, "../../release/conversion/testdata/stores/mongo.bson.gz")
	stored.RestoreMongo(t, connect(t, v.Routers[0].URI()).Database(database), dump)

	where := []string{"-tables", scenario.Prefix, address(v.Routers[0].Host, database)}
	v.run(t, append([]string{"migrate"}, where...)...)
	before := v.run(t, append([]string{"export"}, where...)...)
	v.convertTwiceAtOnce(t, database, where[:2]...)
	v.requireSame(t, before, where...)

	ctx := t.Context()
	s, err := mongo.Open(ctx, v.URI(), &mongo.Options{Database: database, Prefix: scenario.Prefix, BusyTimeout: processes.Patience})
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	assert.True(t, scenario.Must(s.CommitOwner(ctx, scenario.Message("order", 0))).Duplicate)
	assert.True(t, scenario.Must(s.RecordEffect(ctx, scenario.Effect(scenario.Shop, "refused"))).AlreadyRecorded)
	_, err = s.AppendEvents(ctx, scenario.Register(scenario.Shop, "rival", "ANN@example.com"))
	assert.ErrorAs(t, err, new(*eventlog.ViolationsError))
	for kind, err := range scenario.TryWrites(ctx, s) {
		assert.NoError(t, err, kind)
	}
	v.run(t, append([]string{"verify"}, where...)...)
}

func (v converter) testImport(t *testing.T) {
	const database = "imported"
	file := filepath.Join(t.TempDir(), "shop.db")
	db, err := sqlite.Open(t.Context(), file, nil)
	require.NoError(t, err)
	fillEveryTable(t, db)
	beginWork(t, peer.Worker{DB: db, Name: "sqlite"})
	require.NoError(t, db.Close())
	export := v.run(t, "export", file)

	where := address(v.Routers[0].Host, database)
	v.run(t, "migrate", "-shard", where)
	load := v.start(t, "import", where)
	load.Stdin = strings.NewReader(export)
	output(t, load)
	v.requireSame(t, asImported(t, export), where)
	v.finishWork(t, database)
}

// asImported returns an export as it is after an import, which moves the one row of new_jobs before all that programs can insert.
func asImported(t *testing.T, export string) string {
	const shift = 1 << 48
	found := regexp.MustCompile(`("table":"new_jobs".*?"number":)(-?\d+)`).FindStringSubmatch(export)
	require.NotNil(t, found)
	number, err := strconv.ParseInt(found[2], 10, 64)
	require.NoError(t, err)
	return strings.Replace(export, found[0], found[1]+strconv.FormatInt(number-shift, 10), 1)
}

package meta_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const awkward = "r-7 &=\x00\x1e\xffü"

var mail = occurrence.Define[string]("mail", occurrence.JobOptions{})

// A world is a service whose handlers and publisher note the request that they see. Work with the name "fail" fails for
// good.
type world struct {
	*testing.T
	*app.Service
	db      *memory.Store
	advance func(time.Duration)

	mu   sync.Mutex
	log  bytes.Buffer
	seen map[string]string
}

func newWorld(t *testing.T) *world {
	test := countersigntest.Memory(t)
	w := &world{T: t, db: test.Open(), advance: test.Advance, seen: map[string]string{}}
	publish := func(ctx context.Context, p relay.Publication) error {
		assert.Empty(t, p.Trace)
		w.see(ctx, "publisher of "+p.Effect.ID)
		if p.Effect.ID == "fail" {
			return relay.Never(errors.New("refused"))
		}
		return nil
	}
	w.Service = app.New(w.db, app.Options{Logger: slog.New(slog.NewTextHandler(w, nil)), Publisher: relay.PublisherFunc(publish)})
	mail.Handle(w.Worker, func(ctx context.Context, name string, job occurrence.Claimed) error {
		assert.Empty(t, job.Trace)
		w.see(ctx, name)
		if name == "fail" {
			return occurrence.Never(errors.New("refused"))
		}
		return nil
	})
	return w
}

func (w *world) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.log.Write(line)
}

func (w *world) see(ctx context.Context, where string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seen[where] = countersign.Meta(ctx, "request")
}

func (w *world) request(id string) context.Context {
	return countersign.WithMeta(w.Context(), "request", id)
}

// work runs the service within a request of its own, as a serverless function does.
func (w *world) work() { require.NoError(w, w.RunDue(w.request("of the caller"))) }

func (w *world) record(ctx context.Context, name string, o occurrence.RecordOptions) {
	o.ID = name
	_, err := mail.Record(ctx, w.db, name, &o)
	assert.NoError(w, err)
}

func (w *world) send(ctx context.Context, id string) {
	assert.NoError(w, relay.Send(ctx, w.db, relay.Message{Kind: "sent", Key: "one key", ID: id}))
}

func (w *world) export() string {
	violations, err := storeadmin.Verify(w.Context(), w.db.Store, nil)
	require.NoError(w, err)
	require.Empty(w, violations)
	var all strings.Builder
	require.NoError(w, storeadmin.Export(w.Context(), w.db.Store, &all))
	return all.String()
}

func TestMetaFollowsTheWork(t *testing.T) {
	w := newWorld(t)
	kind := flow.Define[int, int]("pipeline", flow.Options{})
	kind.Handle(w.Worker, func(f *flow.Run, n int) (int, error) {
		switch n {
		case 0:
			child, err := kind.StartChild(f, "child", 1)
			if err != nil {
				return 0, err
			}
			return child.Wait(f, "wait")
		case 1:
			return kind.Continue(f, 2)
		}
		return flow.Step(f, "announce", func(ctx context.Context, _ string) (int, error) {
			w.see(ctx, "step")
			w.record(ctx, "fail", occurrence.RecordOptions{})
			w.send(ctx, "fail")
			return 0, nil
		})
	})
	mail.OnGiveUp(w.Worker, func(ctx context.Context, _ string, _ occurrence.Claimed, _ occurrence.Occurrence) error {
		w.see(ctx, "compensation")
		return nil
	})
	_, err := kind.Start(w.request(awkward), w.db, 0, nil)
	require.NoError(w, err)
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	_, err = w.db.CommitOwner(w.request(awkward), durable.Commit{
		Owner: "ann", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload), Effects: []durable.Intent{{ID: "effect", Payload: payload}},
	})
	require.NoError(w, err)

	w.work()
	w.advance(time.Minute)
	w.work()

	want := map[string]string{"step": awkward, "fail": awkward, "compensation": awkward, "publisher of fail": awkward, "publisher of effect": awkward}
	assert.Equal(w, want, w.seen)
	for _, line := range []string{"an attempt has failed", "a job is quarantined", "a publication has failed", "an outbox message is parked"} {
		assert.Regexp(w, line+`.* meta.request="r-7`, w.log.String())
	}
	assert.NotContains(w, w.log.String(), "of the caller")
}

func TestMetaStaysWithItsCaller(t *testing.T) {
	w := newWorld(t)
	require.NoError(w, mail.Schedule(w.request("scheduler"), w.db, "* * * * *", "tick"))
	w.work()
	w.advance(time.Minute)
	want := map[string]string{"tick": "", "without": "", "first": "a", "replacement": "d", "publisher of without": ""}
	var callers sync.WaitGroup
	for n := range 20 {
		id := fmt.Sprint("caller ", n)
		want[id], want["publisher of "+id] = id, id
		callers.Go(func() {
			w.record(w.request(id), id, occurrence.RecordOptions{})
			w.send(w.request(id), id)
		})
	}
	callers.Wait()
	w.record(w.Context(), "without", occurrence.RecordOptions{})
	w.send(w.Context(), "without")
	w.record(w.request("a"), "first", occurrence.RecordOptions{UniqueKey: "merged"})
	w.record(w.request("b"), "duplicate", occurrence.RecordOptions{UniqueKey: "merged"})
	w.record(w.request("c"), "replaced", occurrence.RecordOptions{UniqueKey: "replaced"})
	w.record(w.request("d"), "replacement", occurrence.RecordOptions{UniqueKey: "replaced", Replace: true})

	w.work()

	assert.Equal(w, want, w.seen)
}

func TestMetaGoesWithThePayload(t *testing.T) {
	w := newWorld(t)
	ann := countersign.WithDataSubject(w.request("of-ann"), "ann")
	w.record(ann, "own", occurrence.RecordOptions{})
	w.record(ann, "shared", occurrence.RecordOptions{UniqueKey: "digest"})
	w.record(ann, "named", occurrence.RecordOptions{UniqueKey: "hers", DataSubject: "ann"})
	w.send(ann, "message")
	w.record(w.request("of-bob"), "old", occurrence.RecordOptions{})
	w.work()
	assert.Equal(w, map[string]string{"own": "of-ann", "shared": "", "named": "of-ann", "publisher of message": "of-ann", "old": "of-bob"}, w.seen)
	for _, subject := range []countersign.Subject{
		countersign.NewSubject(countersign.JobSubject, occurrence.ID(countersign.DefaultScope(), mail.Trigger(), "own")),
		countersign.NewSubject(countersign.EffectSubject, reserved.OwnerOfKey("one key"), "message"),
	} {
		for _, maySee := range []bool{false, true} {
			story, err := ops.Show(w.Context(), w.db, subject, ops.ShowOptions{Payloads: maySee})
			require.NoError(w, err)
			assert.Equal(w, maySee, strings.Contains(fmt.Sprintf("%+v", story), "request=of-ann"), subject)
		}
	}

	copied := newWorld(t)
	require.NoError(w, storeadmin.Import(w.Context(), copied.db.Store, strings.NewReader(w.export())))
	job, err := mail.Ref("own").Read(w.Context(), copied.db)
	require.NoError(w, err)
	assert.Equal(w, "of-ann", job.Meta.Get("request"))
	assert.Empty(w, job.Trace)

	_, err = ops.EraseDataSubject(w.Context(), w.db, ops.Decision{Operator: "dpo", Reason: "asked"}, "ann", nil)
	require.NoError(w, err)
	assert.NotContains(w, w.export(), "of-ann")
	assert.Contains(w, w.export(), "of-bob")

	w.advance(48 * time.Hour)
	_, err = retention.PruneAll(w.Context(), w.db, retention.Policy{Jobs: 24 * time.Hour}, nil)
	require.NoError(w, err)
	assert.NotContains(w, w.export(), "of-bob")
}

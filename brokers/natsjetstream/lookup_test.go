package natsjetstream_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const shortWindow = 100 * time.Millisecond // the least that the server allows

// A forgetfulStream has a duplicate window that a test can wait for.
type forgetfulStream struct {
	*testing.T
	server *server.Server
	js     jetstream.JetStream
	stream jetstream.Stream
	reads  atomic.Int32 // of single messages, by js
}

// newForgetfulStream starts a server. Its user "sender" may publish, but not read messages.
func newForgetfulStream(t *testing.T, config jetstream.StreamConfig) *forgetfulStream {
	t.Helper()
	sender := &server.Permissions{Publish: &server.SubjectPermission{Allow: []string{"orders.>"}}}
	s, err := server.NewServer(&server.Options{
		Host: "127.0.0.1", Port: -1, JetStream: true, StoreDir: t.TempDir(), NoLog: true, NoSigs: true,
		Users: []*server.User{{Username: "admin"}, {Username: "sender", Permissions: sender}},
	})
	require.NoError(t, err)
	s.Start()
	t.Cleanup(s.Shutdown)
	require.True(t, s.ReadyForConnections(patience))
	f := &forgetfulStream{T: t, server: s}
	f.js = f.connect("admin")
	config.Name = "orders"
	config.Subjects = []string{"orders.>"}
	config.Duplicates = shortWindow
	f.stream, err = f.js.CreateStream(t.Context(), config)
	require.NoError(t, err)
	return f
}

func (f *forgetfulStream) connect(user string, options ...nats.Option) jetstream.JetStream {
	nc, err := nats.Connect(f.server.ClientURL(), append(options, nats.UserInfo(user, ""), nats.Timeout(patience))...)
	require.NoError(f, err)
	f.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(patience), jetstream.WithClientTrace(&jetstream.ClientTrace{
		RequestSent: func(subject string, _ []byte) {
			if strings.Contains(subject, ".GET.") {
				f.reads.Add(1)
			}
		},
	}))
	require.NoError(f, err)
	return js
}

// forget waits until the server has forgotten the ids of all messages so far.
func (f *forgetfulStream) forget() {
	id := fmt.Sprint(time.Now())
	isNew := func() bool {
		ack, err := f.js.Publish(f.Context(), "orders.probe", nil, jetstream.WithMsgID(id))
		return err == nil && !ack.Duplicate
	}
	require.True(f, isNew())
	require.Eventually(f, isNew, patience, 20*time.Millisecond)
}

func (f *forgetfulStream) length() uint64 {
	info, err := f.stream.Info(f.Context())
	require.NoError(f, err)
	return info.State.LastSeq
}

// fill adds messages of others.
func (f *forgetfulStream) fill(n int) {
	for range n {
		require.NoError(f, f.js.Conn().Publish("orders.placed", nil))
	}
	_, err := f.js.Publish(f.Context(), "orders.placed", nil)
	require.NoError(f, err)
}

// repeat publishes again, and returns how many messages that has added.
func (f *forgetfulStream) repeat(p *natsjetstream.Publisher, all ...relay.Publication) uint64 {
	before := f.length()
	var repeating sync.WaitGroup
	for _, pub := range all {
		pub.Repeated = true
		repeating.Go(func() { assert.NoError(f, p.Publish(f.Context(), pub)) })
	}
	repeating.Wait()
	return f.length() - before
}

func placed(id string) relay.Publication {
	effect := durable.Effect{ID: id, Kind: "orders.placed", Payload: durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("text of " + id)}}
	return relay.Publication{ID: id, Owner: "order-42", Effect: effect, CommittedAt: time.Now()}
}

func TestRelayFindsWhatACrashedRelayHasPublished(t *testing.T) {
	t.Parallel()
	f := newForgetfulStream(t, jetstream.StreamConfig{})
	db := memory.New()
	require.NoError(t, relay.Send(t.Context(), db,
		relay.Message{Kind: "orders.placed", Key: "42", Payload: []byte("published")},
		relay.Message{Kind: "orders.placed", Key: "42", Payload: []byte("not published")}))
	claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "crashes", Lease: shortWindow})
	require.NoError(t, err)
	publisher := natsjetstream.New(f.js, natsjetstream.Options{})
	require.NoError(t, publisher.Publish(t.Context(), claimed[0].Publications[0]))
	assert.Zero(t, f.reads.Load(), "a first attempt looks for nothing")
	f.fill(20)
	f.forget()

	ctx, stop := context.WithCancel(t.Context())
	var relaying sync.WaitGroup
	relaying.Go(func() { _ = relay.New(db, publisher, relay.Options{Timeout: patience}).Run(ctx) })
	require.Eventually(t, func() bool {
		pending, err := db.ReadPending(ctx, durable.ReadPending{Owner: relay.OwnerOfKey("42")})
		return err == nil && len(pending) == 0
	}, patience, 5*time.Millisecond)
	stop()
	relaying.Wait()
	var texts []string
	for _, msg := range messages(t, f.stream) {
		if len(msg.Data) > 0 {
			texts = append(texts, string(msg.Data))
		}
	}
	assert.Equal(t, []string{"published", "not published"}, texts)
}

func TestLookupFindsOnlyThePublicationItself(t *testing.T) {
	t.Parallel()
	for name, config := range map[string]jetstream.StreamConfig{
		"defaults":    {},
		"direct gets": {AllowDirect: true, Storage: jetstream.MemoryStorage},
		"work queue":  {Retention: jetstream.WorkQueuePolicy},
		"transform":   {SubjectTransform: &jetstream.SubjectTransformConfig{Source: "orders.>", Destination: "shop.>"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newForgetfulStream(t, config)
			publisher := natsjetstream.New(f.js, natsjetstream.Options{})
			kept, changed, reused, deleted := placed("kept"), placed("changed"), placed("reused"), placed("deleted")
			for _, pub := range []relay.Publication{kept, changed, reused, deleted} {
				require.NoError(t, publisher.Publish(t.Context(), pub))
			}
			f.forget()
			assert.Zero(t, f.repeat(publisher, kept, deleted))

			require.NoError(t, f.stream.DeleteMsg(t.Context(), 4))
			changed.Effect.Payload.Bytes = []byte("another text")
			reused.CommittedAt = reused.CommittedAt.Add(time.Hour)
			for _, pub := range []relay.Publication{changed, reused, deleted} {
				assert.EqualValues(t, 1, f.repeat(publisher, pub), pub.ID)
			}
		})
	}
}

func TestLookupsShareWhatTheyRead(t *testing.T) {
	t.Parallel()
	f := newForgetfulStream(t, jetstream.StreamConfig{})
	publisher := natsjetstream.New(f.js, natsjetstream.Options{})
	var all []relay.Publication
	for i := range 50 {
		all = append(all, placed(fmt.Sprint(i)))
		require.NoError(t, publisher.Publish(t.Context(), all[i]))
	}
	f.forget()
	assert.Zero(t, f.repeat(publisher, all...))
	assert.Less(t, f.reads.Load(), int32(3*len(all)))
}

func TestLookupLeavesYoungMessagesToTheDuplicateWindow(t *testing.T) {
	t.Parallel()
	f := newForgetfulStream(t, jetstream.StreamConfig{})
	config := f.stream.CachedInfo().Config
	config.Duplicates = 0 // the server's default
	_, err := f.js.UpdateStream(t.Context(), config)
	require.NoError(t, err)
	publisher := natsjetstream.New(f.js, natsjetstream.Options{})
	pub := placed("young")
	require.NoError(t, publisher.Publish(t.Context(), pub))
	assert.Zero(t, f.repeat(publisher, pub))
	assert.Zero(t, f.reads.Load())
}

func TestPublisherWithoutTheRightToReadStillPublishes(t *testing.T) {
	t.Parallel()
	f := newForgetfulStream(t, jetstream.StreamConfig{})
	var denials atomic.Int32
	js := f.connect("sender", nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) { denials.Add(1) }))
	publisher := natsjetstream.New(js, natsjetstream.Options{})
	for i := range 3 {
		assert.EqualValues(t, 1, f.repeat(publisher, placed(fmt.Sprint(i))))
	}
	require.Eventually(t, func() bool { return denials.Load() > 0 }, patience, time.Millisecond)
	assert.EqualValues(t, 1, denials.Load(), "it does not ask again")

	onlyPublishes := struct{ jetstream.Publisher }{f.js}
	assert.EqualValues(t, 1, f.repeat(natsjetstream.New(onlyPublishes, natsjetstream.Options{}), placed("wrapped")))
}

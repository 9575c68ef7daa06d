//go:build unix && releases

package upgrade

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// relayedKeys is more than two relays hold at once, so the relay that starts first leaves keys for the other one.
const relayedKeys = 6 * peer.RelayConcurrency

// A relay of the release and one of this version run on one outbox, while both versions send messages. Each message
// is published once, in the order of its key, and also if its first attempt fails.
func TestRelaysOfBothVersionsShareTheOutbox(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	program := releasedProgram(t)
	run := func(name string, f func(*outbox)) {
		t.Run(name, func(t *testing.T) {
			processes.AtEachPlace(t, func(t *testing.T, at processes.Place) {
				withPair(t, program, at, func(p pair) {
					p.do(p.older, peer.Prepare)
					f(&outbox{pair: p, newRelay: &peer.Relay{DB: p.db, Name: "new"}, sent: map[string][]string{}})
				})
			})
		})
	}
	run("they race for all kinds", func(o *outbox) {
		o.sendBy(o.older, "1")
		o.sendBy(o.newer, "2"+peer.FailsOnce)
		o.relayDuring(nil, nil, func() {
			o.sendBy(o.newer, "3")
			o.sendBy(o.older, "4")
		})
	})
	run("their kinds make them take turns in each key", func(o *outbox) {
		o.sendBy(o.older, "1")
		o.sendKind("old", "2")
		o.sendKind("new", "3"+peer.FailsOnce)
		o.relayDuring([]string{peer.EventStore, "old"}, []string{peer.EventStore, "new"}, func() {
			o.sendKind("old", "4"+peer.FailsOnce)
			o.sendBy(o.older, "5")
		})
	})
}

// An outbox is shared by the relay in the release's process and by newRelay.
type outbox struct {
	pair
	newRelay peer.Peer
	sent     map[string][]string // the payloads of each owner, in order
}

// sendBy lets a version send one message for each key, of the kind [peer.EventStore].
func (o *outbox) sendBy(sender peer.Peer, name string) {
	ids := peer.IDs(name, relayedKeys)
	o.do(sender, peer.Send, ids...)
	for _, id := range ids {
		o.noteSent(id)
	}
}

// sendKind sends one message of a kind for each key.
func (o *outbox) sendKind(kind, name string) {
	for _, id := range peer.IDs(name, relayedKeys) {
		message := relay.Message{Kind: kind, Key: keyOfMessage(id), ID: id, Payload: []byte(id)}
		require.NoError(o, relay.Send(o.Context(), o.db, message))
		o.noteSent(id)
	}
}

func (o *outbox) noteSent(id string) {
	owner := relay.OwnerOfKey(keyOfMessage(id))
	o.sent[owner] = append(o.sent[owner], id)
}

func keyOfMessage(id string) string {
	key, _, _ := strings.Cut(id, "/")
	return key
}

// relayDuring runs both relays until the outbox is empty, and checks what they have published. Neither relay publishes
// before both hold leases.
func (o *outbox) relayDuring(oldKinds, newKinds []string, sendMore func()) {
	o.do(o.older, peer.StartRelay, oldKinds...)
	o.do(o.newRelay, peer.StartRelay, newKinds...)
	o.do(o.older, peer.ResumeRelay)
	o.do(o.newRelay, peer.ResumeRelay)
	sendMore()
	for owner := range o.sent {
		require.EventuallyWithT(o, func(t *assert.CollectT) {
			pending, err := o.db.ReadPending(o.Context(), durable.ReadPending{Owner: owner})
			require.NoError(t, err)
			require.Empty(t, pending, owner)
		}, processes.Patience, 20*time.Millisecond)
	}
	o.do(o.older, peer.StopRelay)
	o.do(o.newRelay, peer.StopRelay)

	o.checkReceiver()
	assert.Empty(o, o.do(o.older, peer.Verify))
	assert.Empty(o, o.do(o.newer, peer.Verify))
}

func (o *outbox) checkReceiver() {
	received := map[string][]string{}
	hasPublished := map[string]bool{}
	for e, err := range eventlog.Events(o.Context(), o.db, eventlog.ReadEvents{Sequence: peer.Receiver}) {
		require.NoError(o, err)
		var p peer.Published
		require.NoError(o, json.Unmarshal(e.Content, &p))
		received[e.Source] = append(received[e.Source], p.Payload)
		hasPublished[p.Relay] = true
		attempts := 1
		if strings.HasSuffix(p.Payload, peer.FailsOnce) {
			attempts = 2
		}
		assert.Equal(o, attempts, p.Attempt, "%s by %s", p.Payload, p.Relay)
	}
	assert.Equal(o, o.sent, received)
	assert.Equal(o, map[string]bool{"old": true, "new": true}, hasPublished)
}

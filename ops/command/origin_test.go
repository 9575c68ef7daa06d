package command_test

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFindNamesWhatTheSameCauseHasSent(t *testing.T) {
	s := newServer(t)
	db := memory.Open(s.databases[shopDSN])
	defer db.Close()
	ctx := countersign.WithCause(t.Context(), "message/place/msg-1")
	_, err := occurrence.Define[string]("ship", occurrence.JobOptions{}).Record(ctx, db, "", &occurrence.RecordOptions{ID: "order-1"})
	require.NoError(t, err)
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	_, err = db.CommitOwner(ctx, durable.Commit{
		Owner: "ann", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload), Tenant: "acme",
		Effects: []durable.Intent{{ID: "1", Kind: "mail", Payload: payload}},
	})
	require.NoError(t, err)
	claimed, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	_, err = db.SettleEffects(ctx, relay.SettleEffects{Lease: claimed[0].Lease, Failed: "1", Error: "too large", Park: true})
	require.NoError(t, err)
	const mail = "effect/ann/1"

	_, notes := s.runArgs(0, "find", "order-1")
	assert.Contains(t, notes, "The outbox message mail of ann is parked")
	assert.Contains(t, notes, "related: "+mail+"  parked")
	assert.Regexp(t, "to see what helps: .* "+mail+"\n", notes)
	const origin = "mail (sent by message/place/msg-1, tenant acme)"
	assert.Contains(t, s.run(0, "show order-1"), origin)
	assert.Contains(t, s.run(0, "list outbox -tenant acme"), origin)
	assert.NotContains(t, s.run(0, "list outbox -tenant other"), "mail")
}

package console_test

import (
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOwnersHaveAListAndTheirEventsNeedARight(t *testing.T) {
	db := memory.New()
	c := newClient(t, db, "ann")
	require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "mail", Key: "customer-7"}))
	assert.NotContains(t, c.get("").html, "kind=owner")

	for _, owner := range []string{"order-1", "wallet-1"} {
		event := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(`{"item":"a private book"}`)}
		_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(event)})
		require.NoError(t, err)
	}
	assert.Contains(t, c.get("").html, "kind=owner")
	all := c.get("?page=list&kind=owner").text()
	assert.Contains(t, all, "wallet-1")
	assert.NotContains(t, all, "customer-7")

	const orders = "?page=list&kind=owner&name=order-"
	assert.NotContains(t, c.get(orders).text(), "wallet-1")
	assert.Contains(t, c.get(orders).click("order-1").text(), "a private book")
	assert.NotContains(t, c.as("blind").get(orders).click("order-1").html, "a private book")
}

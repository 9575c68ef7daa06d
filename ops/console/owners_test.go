package console_test

import (
	"strconv"
	"strings"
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

func TestCommitHasOneRowWithTheNamesOfItsEvents(t *testing.T) {
	db := memory.New()
	machine := durable.Machine[int, []string, map[string]string]{
		Version: 1,
		Apply:   func(n int, _ map[string]string) int { return n + 1 },
		Decide: func(_ int, names []string) (d durable.Decision[map[string]string], _ error) {
			for _, name := range names {
				d.Events = append(d.Events, map[string]string{"type": name})
			}
			return d, nil
		},
	}
	host := durable.NewHost(db, machine, &durable.HostOptions{Create: true})
	for n, names := range [][]string{{"item-added", "item-added", "placed"}, {"called-off"}} {
		_, err := host.Handle(t.Context(), durable.Grant{Owner: "order-1"}, durable.Inbox{ID: strconv.Itoa(n)}, names)
		require.NoError(t, err)
	}
	ann := newClient(t, db, "ann")
	list := ann.get("?page=list&kind=owner")
	assert.NotRegexp(t, `Open|When`, list.text())

	story := list.click("order-1")
	assert.Equal(t, 2, strings.Count(story.html, `class="entry"`))
	requireInOrder(t, story.text(), "commit item-added ×2, placed", "commit called-off")
	assert.NotRegexp(t, `(?i)\bopen\b`, story.text())

	blind := ann.as("blind").search("order-1")
	assert.Equal(t, 2, strings.Count(blind.html, `class="entry"`))
	assert.NotRegexp(t, `item-added|placed|called-off`, blind.html)
}

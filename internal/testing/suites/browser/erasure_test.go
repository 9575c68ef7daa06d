package browser_test

import (
	"testing"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/require"
)

// The script drives the form of the erasure, and must leave that of the decisions alone.
func anErasureListsAMessage(t *testing.T, ann *shift) {
	s := newService(t)
	s.record(occurrence.Define[string]("sync-profile", occurrence.JobOptions{}), "customer-7")
	require.NoError(t, relay.Send(t.Context(), s.db, relay.Message{Kind: "mail", Key: "order-4711", Payload: []byte("a printer named customer-7")}))
	console, _ := serve(t, s.db)
	ann.open(console + "?page=erase&id=customer-7&scan=yes")
	ann.sees("1 record will be erased", "Are these this person's?", "its payload has the id")
	evaluate[string](ann.tab, `document.querySelector("#erasure-listed [name=reason]").value = "it is about a printer"`)
	ann.count()
	evaluate[bool](ann.tab, `document.querySelector("[name=subject]").click(), true`)
	ann.follow("Keep selected: somebody else's")
	ann.sees("1 record will be erased", "ann has said that it is somebody else's")
}

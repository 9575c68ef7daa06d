package flow_test

import (
	"testing"

	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The chat never ends, so retention never deletes it.
func TestChatIsErasedWithItsCustomer(t *testing.T) {
	ctx := t.Context()
	test := sqlitetest.New(t)
	db := test.Open()
	require.NoError(t, signalWithStart(ctx, db, ChatMessage{ID: "1", Customer: "ann", SentAt: test.Now()}))
	_, err := Chat.Find(ctx, db, "ann", nil)
	require.NoError(t, err)

	_, err = ops.EraseDataSubject(ctx, db, ops.Decision{Operator: "bob", Reason: "request 17"}, "ann", nil)
	require.NoError(t, err)
	_, err = Chat.Find(ctx, db, "ann", nil)
	assert.ErrorAs(t, err, new(*flow.UnknownError))
}

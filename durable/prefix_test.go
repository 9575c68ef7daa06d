package durable_test

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHostRefusesTheOwnersOfOtherMachines(t *testing.T) {
	db := memory.New()
	orders := durable.NewHost(db, orderMachine, &durable.HostOptions{Create: true})

	_, err := orders.Handle(t.Context(), durable.Grant{Owner: "wallet-42"}, durable.Inbox{ID: "1"}, add{Item: "book"})
	require.ErrorIs(t, err, countersign.ErrMalformed)
	assert.ErrorContains(t, err, `"order-"`)
	_, err = orders.Acquire(t.Context(), "wallet-42")
	require.ErrorIs(t, err, countersign.ErrMalformed)
	_, err = db.LoadOwner(t.Context(), durable.LoadOwner{Owner: "wallet-42"})
	require.ErrorIs(t, err, countersign.ErrRefused, "no owner was created")

	_, err = orders.Handle(t.Context(), durable.Grant{Owner: "order-42"}, durable.Inbox{ID: "1"}, add{Item: "book"})
	require.NoError(t, err)
}

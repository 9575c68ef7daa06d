package runner

import (
	"strconv"
	"testing"

	"github.com/countersign/countersign"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOwnWorkTakesNoJobOfARequest(t *testing.T) {
	var own OwnWork
	own.NoteJob("message/import/1", "mail", "a")
	own.NoteJob("", "mail", "b")
	own.NoteMessage("mail", "order-1", "c")

	assert.True(t, own.HasJob("message/import/1", "export", "other"))
	assert.True(t, own.HasJob("", "mail", "b"))
	assert.True(t, own.HasMessage("mail", "order-1", "c"))
	assert.False(t, own.HasJob("message/import/2", "mail", "a"))
	assert.False(t, own.HasJob("", "mail", "c"))
	assert.False(t, own.HasMessage("mail", "order-2", "c"))
}

func TestOwnWorkIsBoundedAndForgetsNothing(t *testing.T) {
	var own OwnWork
	causeOf := func(n int) countersign.Subject { return countersign.Subject("row " + strconv.Itoa(n)) }
	const count = maxOwnNames + 10
	for n := range count {
		own.NoteJob(causeOf(n), "import", "")
	}
	own.NoteJob(causeOf(0), "mail", "") // a known cause needs no room

	assert.Equal(t, maxOwnNames, len(own.names)) //nolint:testifylint // a failure of Len would print the map
	for _, n := range []int{0, maxOwnNames - 1, maxOwnNames, count - 1} {
		require.True(t, own.HasJob(causeOf(n), "import", ""), n)
	}
	assert.False(t, own.HasJob("message/orders/1", "mail", ""), "other kinds are still told apart")
}

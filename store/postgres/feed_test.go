package postgres_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func moveOwner(t *testing.T, s durable.Store, owner string, position uint64) {
	t.Helper()
	_, err := s.CommitOwner(t.Context(), durable.Commit{
		Owner: owner, Create: true, ExpectedPosition: position, Inbox: durable.Inbox{ID: fmt.Sprint(position)},
		State: durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1}),
	})
	require.NoError(t, err)
}

func ownersInFeed(t *testing.T, s eventlog.Reader) (owners []string) {
	t.Helper()
	for move, err := range projection.Moves(t.Context(), s, 0) {
		require.NoError(t, err)
		owners = append(owners, move.Owner)
	}
	return owners
}

// openWithUnlistedOwner returns a store whose feed has one owner, and lacks another one that has moved.
func openWithUnlistedOwner(t *testing.T) *postgres.Store {
	t.Helper()
	s := openUntilEnd(t, migratedDatabase(t, serverDSN(t)))
	moveOwner(t, s, "listed", 0)
	ownersInFeed(t, s)
	moveOwner(t, s, "unlisted", 0)
	return s
}

// beginUntilEnd returns a caller's transaction, and the function that rolls it back before the test ends.
func beginUntilEnd(t *testing.T, s *postgres.Store) (_ *postgres.Tx, rollBack func()) {
	t.Helper()
	tx, err := s.Pool().Begin(t.Context())
	require.NoError(t, err)
	rollBack = func() { _ = tx.Rollback(context.Background()) }
	t.Cleanup(rollBack)
	return s.Tx(tx), rollBack
}

func TestFeedIsReadableBesideATransactionThatHasNumberedItsOwners(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := openWithUnlistedOwner(t)
	tx, _ := beginUntilEnd(t, s)
	assert.Equal(t, []string{"listed", "unlisted"}, ownersInFeed(t, tx))
	assert.Equal(t, []string{"listed"}, ownersInFeed(t, s))
}

func TestTransactionThatNumbersNoOwnerDoesNotLockTheFeed(t *testing.T) {
	parallel(t)
	s := openWithUnlistedOwner(t)
	writer, rollBack := beginUntilEnd(t, s)
	moveOwner(t, writer, "unlisted", 1)
	reader, _ := beginUntilEnd(t, s)
	assert.Equal(t, []string{"listed"}, ownersInFeed(t, reader))
	rollBack()
	assert.Equal(t, []string{"listed", "unlisted"}, ownersInFeed(t, s))
}

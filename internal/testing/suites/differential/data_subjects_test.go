package differential

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Two people with the same customer and order numbers in two tenants use every feature that carries a data subject, in a random order,
// while time passes and retention runs. One is erased. An export then has none of their markers and all of the other's, and none of
// their jobs starts.
func TestErasureOfADataSubjectTakesAllOfItAndNothingElse(t *testing.T) {
	t.Parallel()
	seeds := 8
	if tier.IsThorough() {
		seeds = 48
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { eraseOneSubject(t, countersigntest.Memory(t), seed) })
	}
	const withRetention = 1 // on each database, this seed writes, prunes and erases every kind of record
	t.Run("sqlite", func(t *testing.T) { eraseOneSubject(t, sqlitetest.New(t), withRetention) })
	t.Run("postgres", func(t *testing.T) { eraseOneSubject(t, reuse.Postgres(t), withRetention) })
	t.Run("mongo", func(t *testing.T) { eraseOneSubject(t, reuse.Mongo(t), withRetention) })
}

type erasableStore[T once.Tx] interface {
	countersigntest.Store
	store.Backend
	once.Database[T]
}

func eraseOneSubject[S erasableStore[T], T once.Tx](t *testing.T, database *countersigntest.Database[S], seed int) {
	db := database.Open()
	raw := engineOf(any(db).(storetest.Backend))
	b := newBazaar[T](t, db, db, database)
	random := rand.New(rand.NewPCG(uint64(seed), 67))
	prune := func() {
		database.Advance(2 * time.Hour)
		policy := retention.Policy{Jobs: time.Hour, Effects: time.Hour, Answers: time.Duration(random.IntN(2)) * time.Hour}
		_, err := retention.PruneAll(t.Context(), any(db).(retention.Store), policy, nil)
		require.NoError(t, err)
	}
	actions := slices.Concat(b.features(ada), b.features(bea), []func(){b.work, b.work, b.publish})
	if seed%2 == 1 {
		actions = append(actions, prune, prune)
	}
	random.Shuffle(len(actions), func(i, j int) { actions[i], actions[j] = actions[j], actions[i] })
	for _, act := range actions {
		act()
	}
	if seed%4 != 2 { // else much is still unfinished
		b.work()
		b.publish()
		b.work()
	}
	if seed%4 == 1 {
		prune()
	}
	b.eraseAda(raw, random)

	b.started = map[string]int{}
	database.Advance(100 * 24 * time.Hour)
	b.work()
	b.publish()
	assert.Zero(t, b.started[ada.Name], "work of the erased person has begun")
	assert.NotZero(t, b.started[bea.Name], "the other's reminders are sent")
	violations, err := storeadmin.Verify(t.Context(), raw, nil)
	require.NoError(t, err)
	assert.Empty(t, violations)
}

// eraseAda is interrupted once. Only the outbox message of an owner can make it wait.
func (b *bazaar[T]) eraseAda(raw engine.Store, random *rand.Rand) {
	markersOf := func(c customer) []string {
		var export strings.Builder
		require.NoError(b, storeadmin.Export(b.Context(), raw, &export))
		require.NotContains(b, export.String(), c.subject(), "only a hash is stored")
		found := map[string]bool{}
		addMarkers(found, export.String())
		return slices.DeleteFunc(slices.Sorted(maps.Keys(found)), func(m string) bool { return !strings.HasPrefix(m, "secret."+c.Name) })
	}
	erase := func(goesOn func(int) bool) ops.DataSubjectErasure {
		others := markersOf(bea)
		outcome, err := ops.EraseDataSubject(b.Context(), b.db, ops.Decision{Operator: "ann", Reason: "asked"}, ada.subject(), goesOn)
		require.NoError(b, err)
		require.Equal(b, others, markersOf(bea))
		return outcome
	}
	require.Greater(b, len(markersOf(ada)), 3)

	stopAt := 1 + random.IntN(15)
	erase(func(done int) bool { return done < stopAt })
	outcome := erase(nil)
	if !outcome.IsComplete {
		require.NotEmpty(b, outcome.Remains)
		for _, remains := range outcome.Remains {
			require.Contains(b, remains.Obstacle, "its owner waits")
		}
		b.publish()
		outcome = erase(nil)
	}
	require.True(b, outcome.IsComplete, "%+v", outcome.Remains)
	require.Empty(b, markersOf(ada))

	log, err := b.db.ListActs(b.Context(), audit.ListActs{})
	require.NoError(b, err)
	for _, act := range log.Acts {
		assert.Equal(b, countersign.NewSubject("data-subject", outcome.Hash), act.Subject)
	}
}

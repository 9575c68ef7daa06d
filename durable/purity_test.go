package durable_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var errNoCover = errors.New("not enough money")

// wallet returns a machine whose Decide tries each movement on its state.
func wallet[S any](initial func() S, balance func(S) *int) durable.Machine[S, int, int] {
	apply := func(w S, cents int) S {
		*balance(w) += cents
		return w
	}
	return durable.Machine[S, int, int]{Version: 1, Initial: initial, Apply: apply, Decide: func(w S, cents int) (durable.Decision[int], error) {
		if *balance(apply(w, cents)) < 0 {
			return durable.Decision[int]{}, errNoCover
		}
		return durable.Decision[int]{Events: []int{cents}}, nil
	}}
}

func checkWallet[S any](t *testing.T, name string, m durable.Machine[S, int, int]) {
	t.Run(name, func(t *testing.T) {
		log := captureWarnings(t)
		db := memory.New()
		host := durable.NewHost(db, m, &durable.HostOptions{Create: true, Checkpoints: &durable.CheckpointOptions{Every: 1}})
		require.NoError(t, tell(t, host, "1", 100))
		require.ErrorIs(t, tell(t, host, "2", -200), errNoCover)
		require.NoError(t, tell(t, host, "3", -100), "the refused command has left nothing behind")
		require.ErrorIs(t, tell(t, host, "4", -1), errNoCover)
		assert.Equal(t, 1, strings.Count(log.String(), "\n"), log.String())
		assert.Contains(t, log.String(), "Decide has changed its state")
		saved, err := db.ReadStateCheckpoint(t.Context(), "o")
		require.NoError(t, err)
		assert.Zero(t, saved.Position)
	})
}

// prices are shared by all owners, and change under their lock.
type prices struct {
	mu     sync.Mutex
	ofItem map[int]int
}

type purse struct {
	mu     sync.Mutex //nolint:unused // as in an aggregate that was ported
	cents  int
	prices *prices
}

func TestDecideThatChangesItsStateDoesNoHarm(t *testing.T) {
	checkWallet(t, "slice", wallet(func() []int { return []int{0} }, func(w []int) *int { return &w[0] }))
	checkWallet(t, "map", wallet(func() map[string]*int { return map[string]*int{"EUR": new(0)} }, func(w map[string]*int) *int { return w["EUR"] }))
	checkWallet(t, "two pointers to one value", wallet(func() [2]*int { return [2]*int(slices.Repeat([]*int{new(0)}, 2)) }, func(w [2]*int) *int { return w[1] }))
	type withFunction struct {
		Format func(int) string
		Cents  *int
	}
	checkWallet(t, "function", wallet(func() withFunction { return withFunction{strconv.Itoa, new(0)} }, func(w withFunction) *int { return w.Cents }))
	checkWallet(t, "pointer with a lock", wallet(func() *purse { return &purse{prices: &prices{}} }, func(w *purse) *int { return &w.cents }))
}

func TestChangedStateIsNotUsedAfterAConflict(t *testing.T) {
	captureWarnings(t)
	db := memory.New()
	m := wallet(func() []int { return []int{0} }, func(w []int) *int { return &w[0] })
	other := durable.NewHost(db, m, creating)
	require.NoError(t, tell(t, other, "1", 100))
	var interfere sync.Once
	decide := m.Decide
	m.Decide = func(w []int, cents int) (durable.Decision[int], error) {
		interfere.Do(func() { require.NoError(t, tell(t, other, "2", -10)) })
		return decide(w, cents)
	}
	assert.NoError(t, tell(t, durable.NewHost(db, m, nil), "3", -90))
}

func TestPureDecideKeepsItsCacheAlongsideSharedMemory(t *testing.T) {
	log := captureWarnings(t)
	shared := &prices{ofItem: map[int]int{}}
	applies := 0
	host := durable.NewHost(memory.New(), durable.Machine[*purse, int, int]{
		Version: 1,
		Initial: func() *purse { return &purse{prices: shared} },
		Apply: func(w *purse, cents int) *purse {
			applies++
			w.cents += cents
			return w
		},
		Decide: func(_ *purse, cents int) (durable.Decision[int], error) {
			shared.mu.Lock() // as another goroutine would during the decision
			defer shared.mu.Unlock()
			shared.ofItem[cents]++
			return durable.Decision[int]{Events: []int{cents}}, nil
		},
	}, creating)
	for i := range 10 {
		require.NoError(t, tell(t, host, fmt.Sprint(i), i))
	}
	assert.Equal(t, 9, applies)
	assert.Empty(t, log.String())
}

func TestFunctionAsStateFailsNoCommand(t *testing.T) {
	log := captureWarnings(t)
	host := durable.NewHost(memory.New(), durable.Machine[func(), int, int]{
		Version: 1,
		Initial: func() func() { return func() {} },
		Apply:   func(f func(), _ int) func() { return f },
		Decide: func(_ func(), n int) (durable.Decision[int], error) {
			return durable.Decision[int]{Events: []int{n}}, nil
		},
	}, creating)
	require.NoError(t, tell(t, host, "1", 1))
	assert.Empty(t, log.String())
}

func TestRareCommandIsComparedAfterManyOthers(t *testing.T) {
	checkRareCommand(t, Issued{}, Paid{})
	checkRareCommand(t, having[any](Issued{}), having[any](Paid{})) // wrapped, as with metadata
}

func checkRareCommand(t *testing.T, usual, rare any) {
	log := captureWarnings(t)
	host := durable.NewHost(memory.New(), durable.Machine[[]int, any, int]{
		Version: 1,
		Initial: func() []int { return []int{0} },
		Apply:   func(w []int, _ int) []int { return w },
		Decide: func(w []int, command any) (durable.Decision[int], error) {
			if command == rare {
				w[0]++
			}
			return durable.Decision[int]{Events: []int{1}}, nil
		},
	}, creating)
	for i := range 1100 {
		require.NoError(t, tell(t, host, fmt.Sprint(i), usual))
	}
	require.NoError(t, tell(t, host, "rare", rare))
	assert.Contains(t, log.String(), "Decide has changed its state")
}

func TestGraphInAMapIsNoChange(t *testing.T) {
	type node struct{ Others map[int]*node }
	log := captureWarnings(t)
	host := durable.NewHost(memory.New(), durable.Machine[map[int]*node, int, int]{
		Version: 1,
		Initial: func() map[int]*node { return map[int]*node{} },
		Apply: func(all map[int]*node, n int) map[int]*node {
			added := &node{Others: maps.Clone(all)}
			for _, other := range all {
				other.Others[n] = added
			}
			all[n] = added
			return all
		},
		Decide: func(_ map[int]*node, n int) (durable.Decision[int], error) {
			return durable.Decision[int]{Events: []int{n}}, nil
		},
	}, creating)
	for i := range 40 {
		require.NoError(t, tell(t, host, fmt.Sprint(i), i))
	}
	assert.Empty(t, log.String())
}

// A cart points to the prices of its shop.
type cart struct {
	prices map[int]int
	total  *int
}

// cartMachine has a budget of its own for each type of command.
func cartMachine[C ~int](articles int, onDecide func(cart, C)) durable.Machine[cart, C, int] {
	prices := map[int]int{}
	for i := range articles {
		prices[i] = i
	}
	return durable.Machine[cart, C, int]{
		Version: 1,
		Initial: func() cart { return cart{prices, new(0)} },
		Apply: func(c cart, cents int) cart {
			*c.total += cents
			return c
		},
		Decide: func(c cart, cents C) (durable.Decision[int], error) {
			onDecide(c, cents)
			return durable.Decision[int]{Events: []int{int(cents)}}, nil
		},
	}
}

func tellInTx[S, C, E any](t *testing.T, db *memory.Store, m durable.Machine[S, C, E], command C) {
	require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
		_, err := durable.NewHost(tx, m, creating).Handle(ctx, durable.Grant{Owner: rand.Text()}, delivery("1"), command)
		return err
	}))
}

// A comparison allocates for each article, so the allocations show whether there was one.
func TestComparisonOfSharedDataEnds(t *testing.T) {
	tier.Slow(t)
	type command int
	const articles = 10_000
	db := memory.New()
	m := cartMachine(articles, func(cart, command) {})
	assert.Less(t, int(testing.AllocsPerRun(1, func() { tellInTx(t, db, m, 1) })), articles, "after one transaction")

	twoCommands := func() {
		host := durable.NewHost(memory.New(), m, creating)
		require.NoError(t, tell(t, host, "1", 1))
		require.NoError(t, tell(t, host, "2", 1))
	}
	for range 200 {
		twoCommands()
	}
	assert.Less(t, int(testing.AllocsPerRun(1, twoCommands)), articles, "after many hosts with a cache")
}

func TestTransactionsLeaveTheBudgetOfAHostWithACache(t *testing.T) {
	type command int
	log := captureWarnings(t)
	db := memory.New()
	m := cartMachine(1, func(c cart, cents command) { *c.total += int(cents) })
	for range 1000 {
		tellInTx(t, db, m, 0)
	}
	tellInTx(t, db, m, 1)
	assert.Empty(t, log.String(), "the comparisons in transactions have ended")
	require.NoError(t, tell(t, durable.NewHost(db, m, creating), "1", 1))
	assert.Contains(t, log.String(), "Decide has changed its state")
}

func TestChangeThatOneHostHasSeenProtectsLaterOnes(t *testing.T) {
	type command int
	captureWarnings(t)
	var seen int
	m := cartMachine(1, func(c cart, cents command) {
		seen = *c.total
		*c.total += int(cents)
	})
	for range 1010 {
		host := durable.NewHost(memory.New(), m, creating)
		require.NoError(t, tell(t, host, "1", 5))
		require.NoError(t, tell(t, host, "2", 5))
		require.Equal(t, 5, seen)
	}
}

func TestLargeStateThatWasNotComparedIsSavedButNotUsedAgain(t *testing.T) {
	type command int
	db := memory.New()
	var seen []int
	m := durable.Machine[[]int, command, int]{
		Version: 1,
		Initial: func() []int { return make([]int, 20_000) },
		Apply: func(w []int, cents int) []int {
			w[0] += cents
			return w
		},
		Decide: func(w []int, cents command) (durable.Decision[int], error) {
			if seen = append(seen, w[0]); len(seen) == 2 {
				w[0] += int(cents)
				appendOnes(t, db, 1, 1)
			}
			return durable.Decision[int]{Events: []int{int(cents)}}, nil
		},
	}
	options := &durable.HostOptions{Create: true, Checkpoints: &durable.CheckpointOptions{Every: 1}}
	require.NoError(t, tell(t, durable.NewHost(db, m, options), "a", 10))
	require.NoError(t, tell(t, durable.NewHost(db, m, options), "b", 100))
	assert.Equal(t, []int{0, 10, 11}, seen)
	saved, err := db.ReadStateCheckpoint(t.Context(), "o")
	require.NoError(t, err)
	assert.EqualValues(t, 2, saved.Position)
}

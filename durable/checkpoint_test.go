package durable_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An account is an owner whose events are numbers, on a store that counts what hosts read and save.
type account struct {
	tap
	durable.StateStore
	testing.TB

	db       *memory.Store
	messages int
	saves    int
	onRead   func(*durable.StateCheckpoint) error
	saveErr  error
	log      bytes.Buffer
}

func newAccount(t testing.TB, events int) *account {
	a := &account{TB: t}
	a.use(memory.New())
	a.append(events, 1)
	return a
}

func (a *account) use(db *memory.Store) {
	a.db = db
	a.Store = db
	a.StateStore = db
}

func (a *account) ReadStateCheckpoint(ctx context.Context, owner string) (durable.StateCheckpoint, error) {
	saved, err := a.StateStore.ReadStateCheckpoint(ctx, owner)
	if a.onRead != nil {
		err = a.onRead(&saved)
	}
	return saved, err
}

func (a *account) SaveStateCheckpoint(ctx context.Context, c durable.StateCheckpoint) error {
	a.saves++
	if a.saveErr != nil {
		return a.saveErr
	}
	return a.StateStore.SaveStateCheckpoint(ctx, c)
}

func (a *account) inbox() durable.Inbox {
	a.messages++
	return durable.Inbox{ID: strconv.Itoa(a.messages)}
}

// append adds events as another process would.
func (a *account) append(events, value int) {
	head, err := a.db.CreateOwner(a.Context(), durable.CreateOwner{Owner: "a", Mode: durable.EventHistory})
	require.NoError(a, err)
	for position := head.Position; events > 0; events -= durable.MaxCommitItems {
		payloads := make([]durable.Payload, min(events, durable.MaxCommitItems))
		for i := range payloads {
			payloads[i] = number(value)
		}
		res, err := a.db.CommitOwner(a.Context(), durable.Commit{Owner: "a", ExpectedPosition: position, Inbox: a.inbox(), State: durable.Append(payloads...)})
		require.NoError(a, err)
		position = res.Through
	}
}

func (a *account) options(o durable.CheckpointOptions) *durable.HostOptions {
	o.Logger = slog.New(slog.NewTextHandler(&a.log, nil))
	return &durable.HostOptions{Checkpoints: &o}
}

func (a *account) checkpointPosition() uint64 {
	saved, err := a.db.ReadStateCheckpoint(a.Context(), "a")
	require.NoError(a, err)
	return saved.Position
}

// A look is a command that gets the state, and adds the event 0.
type look[State any] func(State) error

func looking[State any](apply func(State, int) State) durable.Machine[State, look[State], int] {
	return durable.Machine[State, look[State], int]{
		Version: 1,
		Apply:   apply,
		Decide: func(s State, f look[State]) (durable.Decision[int], error) {
			return durable.Decision[int]{Events: []int{0}}, f(s)
		},
	}
}

var summing = looking(func(sum, n int) int { return sum + n })

// see returns the state on which a host decides, and how many records it has read for that.
func see[State any](a *account, h *durable.Host[State, look[State], int]) (state State, records int64) {
	a.Helper()
	before := a.records.Load()
	_, err := h.Handle(a.Context(), durable.Grant{Owner: "a"}, a.inbox(), func(s State) error {
		state = s
		return nil
	})
	require.NoError(a, err)
	return state, a.records.Load() - before
}

// coldSum is see with a new host that sums.
func (a *account) coldSum() (sum int, records int64) {
	a.Helper()
	return see(a, durable.NewHost(a, summing, a.options(durable.CheckpointOptions{Every: 10})))
}

func TestColdHostReadsOnlyWhatFollowsTheCheckpoint(t *testing.T) {
	var reads []int64
	for _, events := range []int{1_000, 10_000} {
		a := newAccount(t, events)
		cold := func() (int, int64) {
			return see(a, durable.NewHost(a, summing, a.options(durable.CheckpointOptions{})))
		}
		_, records := cold()
		assert.EqualValues(t, events, records, "the first call with the option")
		var most int64
		for range 250 {
			sum, records := cold()
			require.Equal(t, events, sum)
			most = max(most, records)
		}
		assert.Equal(t, 3, a.saves)
		assert.Empty(t, a.log.String())
		reads = append(reads, most)
	}
	assert.Equal(t, []int64{201, 201}, reads)
}

func TestShortHistoryCostsNothingMore(t *testing.T) {
	a := newAccount(t, 9)
	a.onRead = func(*durable.StateCheckpoint) error { panic("the checkpoint is read") }
	a.coldSum()
	assert.Zero(t, a.saves)
}

func TestBadCheckpointChangesNoResult(t *testing.T) {
	a := newAccount(t, 200)
	a.coldSum()
	a.saveErr = errors.New("the disk is full")
	good, err := a.db.ReadStateCheckpoint(t.Context(), "a")
	require.NoError(t, err)
	damages := map[string]func(*durable.StateCheckpoint){
		"missing": func(c *durable.StateCheckpoint) { *c = durable.StateCheckpoint{} },
		"earlier": func(c *durable.StateCheckpoint) { c.Position-- },
		"later":   func(c *durable.StateCheckpoint) { c.Position++ },
		"too new": func(c *durable.StateCheckpoint) { c.Position += 1000 },
	}
	for i := range good.Data {
		damages[fmt.Sprint("byte ", i)] = func(c *durable.StateCheckpoint) { c.Data[i] ^= 1 }
		damages[fmt.Sprint("cut at ", i)] = func(c *durable.StateCheckpoint) { c.Data = c.Data[:i] }
	}
	for name, damage := range damages {
		a.onRead = func(c *durable.StateCheckpoint) error {
			damage(c)
			return nil
		}
		sum, _ := a.coldSum()
		require.Equal(t, 200, sum, name)
	}
	a.onRead = func(*durable.StateCheckpoint) error { return store.ErrClosed }
	sum, _ := a.coldSum()
	assert.Equal(t, 200, sum, "it can't be read")
	assert.Contains(t, a.log.String(), "the disk is full")
}

func TestCheckpointOfAnotherHistoryIsIgnored(t *testing.T) {
	a := newAccount(t, 50)
	a.coldSum()
	saved, err := a.db.ReadStateCheckpoint(t.Context(), "a")
	require.NoError(t, err)

	restored := newAccount(t, 40)
	restored.append(20, 2)
	require.NoError(t, restored.db.SaveStateCheckpoint(t.Context(), saved))
	sum, _ := restored.coldSum()
	assert.Equal(t, 80, sum)
}

// The host's cache can't see this restore, because the last record is the same. That mistake must not be saved.
func TestCachedStateIsNotSaved(t *testing.T) {
	a := newAccount(t, 25)
	warm := durable.NewHost(a, summing, a.options(durable.CheckpointOptions{Every: 10}))
	see(a, warm)
	var backup bytes.Buffer
	require.NoError(t, storeadmin.Export(t.Context(), a.db.Store, &backup))
	a.append(1, 100)
	a.append(1, 1)
	see(a, warm)

	a.use(memory.New())
	require.NoError(t, storeadmin.Import(t.Context(), a.db.Store, &backup))
	assert.EqualValues(t, 25, a.checkpointPosition(), "the export has the checkpoint")
	a.append(12, 1)
	sum, _ := see(a, warm)
	assert.Equal(t, 37, sum)
	assert.EqualValues(t, 38, a.checkpointPosition())
	sum, _ = a.coldSum()
	assert.Equal(t, 37, sum)
}

func TestChangedMachineIgnoresTheCheckpoint(t *testing.T) {
	late := looking(func(sum, n int) int { return sum + n*n }) // the first events don't show the change
	upcasting := late
	upcasting.Upcast = durable.Upcast[int]{2: nil}
	started := summing
	started.Initial = func() int { return 1000 }
	for name, c := range map[string]struct {
		machine durable.Machine[int, look[int], int]
		version uint32
		want    int
	}{
		"Apply, with a new Version":        {late, 2, 20 + 90},
		"Apply, with the program's":        {late, 0, 20 + 90},
		"Apply and the versions of events": {upcasting, 1, 20 + 90},
		"Apply, without a new Version":     {looking(func(sum, n int) int { return sum - n }), 1, -50},
		"Initial, without a new Version":   {started, 1, 1050},
	} {
		a := newAccount(t, 20)
		a.append(10, 3)
		see(a, durable.NewHost(a, summing, a.options(durable.CheckpointOptions{Every: 10, Version: 1})))
		got, _ := see(a, durable.NewHost(a, c.machine, a.options(durable.CheckpointOptions{Every: 10, Version: c.version})))
		assert.Equal(t, c.want, got, name)
	}
}

func TestCheckpointHidesNoUnsupportedVersion(t *testing.T) {
	a := newAccount(t, 20)
	next := summing
	next.Version = 2
	next.Upcast = durable.Upcast[int]{1: nil}
	options := a.options(durable.CheckpointOptions{Every: 10, Version: 1})
	see(a, durable.NewHost(a, next, options))
	a.append(20, 1)
	both := summing
	both.Upcast = durable.Upcast[int]{2: nil}
	see(a, durable.NewHost(a, both, options))
	_, err := durable.NewHost(a, summing, options).Handle(t.Context(), durable.Grant{Owner: "a"}, a.inbox(), func(int) error { return nil })
	assert.ErrorAs(t, err, new(*durable.UnsupportedVersionError))
}

// survives reports whether the state of a machine is saved. Either way, a cold host must decide on the state that the history gives.
func survives[State any](t *testing.T, codec durable.Codec, apply func(State, int) State) bool {
	t.Helper()
	a := newAccount(t, 25)
	options := a.options(durable.CheckpointOptions{Every: 10, Codec: codec})
	see(a, durable.NewHost(a, looking(apply), options))
	isSaved := a.checkpointPosition() > 0
	assert.Equal(t, !isSaved, strings.Contains(a.log.String(), "can't be saved"), a.log.String())
	a.append(3, 1)
	var want State
	for _, event := range a.events() {
		want = apply(want, event)
	}
	got, records := see(a, durable.NewHost(a, looking(apply), options))
	assert.Equal(t, want, got)
	assert.Equal(t, isSaved, a.pages.Load() > 0, "%d records", records)
	return isSaved
}

func (a *account) events() (all []int) {
	img, err := a.db.LoadOwner(a.Context(), durable.LoadOwner{Owner: "a"})
	require.NoError(a, err)
	for _, r := range img.History {
		n, err := strconv.Atoi(string(r.Payload.Bytes))
		require.NoError(a, err)
		all = append(all, n)
	}
	return all
}

type hiddenSum struct{ sum int }

type marshalledSum struct{ sum int }

func (s marshalledSum) MarshalJSON() ([]byte, error)  { return json.Marshal(s.sum) }
func (s *marshalledSum) UnmarshalJSON(b []byte) error { return json.Unmarshal(b, &s.sum) }

func TestOnlyStatesThatSurviveTheCodecAreSaved(t *testing.T) {
	var byDefault durable.Codec
	type rich struct {
		Counts     map[string]int
		Items      []*struct{ N int }
		First, Now time.Time
		Bytes      []byte
	}
	zone := time.FixedZone("", 37*60)
	assert.True(t, survives(t, byDefault, func(s rich, n int) rich {
		if s.Counts == nil {
			s = rich{Counts: map[string]int{}, First: time.Unix(1, 2).In(zone)}
		}
		s.Counts[strconv.Itoa(len(s.Items)%7)] += n
		s.Items = append(s.Items, &struct{ N int }{n})
		s.Bytes = append(s.Bytes, byte(n))
		s.Now = time.Unix(int64(len(s.Items)), 0).UTC()
		return s
	}), "maps, pointers and times")
	assert.True(t, survives(t, byDefault, func(s marshalledSum, n int) marshalledSum { return marshalledSum{s.sum + n} }), "its own encoding")
	own := durable.Codec{
		Encode: func(v any) ([]byte, error) { return json.Marshal(v.(*hiddenSum).sum) },
		Decode: func(b []byte, v any) error { return json.Unmarshal(b, &v.(*hiddenSum).sum) },
	}
	hidden := func(s hiddenSum, n int) hiddenSum { return hiddenSum{s.sum + n} }
	assert.True(t, survives(t, own, hidden), "a codec for the state")

	assert.False(t, survives(t, byDefault, hidden), "an unexported field")
	assert.False(t, survives(t, own, func(sum, n int) int { return sum + n }), "a codec that panics")
	assert.False(t, survives(t, byDefault, func(_ any, n int) any { return n }), "an interface")
	assert.False(t, survives(t, byDefault, func(s string, _ int) string { return s + "\xff" }), "a text that is not UTF-8")
	assert.False(t, survives(t, byDefault, func(time.Time, int) time.Time { return time.Unix(0, 0).In(time.FixedZone("CET", 3600)) }), "a named zone")
	type sparse struct {
		Seen map[int]bool `json:",omitempty"`
	}
	assert.False(t, survives(t, byDefault, func(sparse, int) sparse { return sparse{map[int]bool{}} }), "an empty map")
	type indexed struct {
		All     []int
		Pointed *int
		Tail    []int
		Self    *indexed `json:"-"`
	}
	for name, share := range map[string]func(*indexed){
		"a pointer into a slice": func(s *indexed) { s.Pointed = &s.All[1] },
		"a part of a slice":      func(s *indexed) { s.Tail = s.All[1:] },
		"a cycle":                func(s *indexed) { s.Self = s },
	} {
		assert.False(t, survives(t, byDefault, func(s *indexed, n int) *indexed {
			if s == nil {
				s = &indexed{All: []int{0, 0}}
				share(s)
			}
			s.All[1] += n
			return s
		}), name)
	}
}

// A host must not apply the whole history for each checkpoint that it can't have.
func TestWarmHostStaysFastWithoutCheckpoints(t *testing.T) {
	a := newAccount(t, 1000)
	h := durable.NewHost(a, looking(func(s hiddenSum, n int) hiddenSum { return hiddenSum{s.sum + n} }), a.options(durable.CheckpointOptions{Every: 10}))
	see(a, h)
	for range 100 {
		state, records := see(a, h)
		require.Equal(t, hiddenSum{1000}, state)
		require.LessOrEqual(t, records, int64(12))
	}
	assert.Equal(t, 1, strings.Count(a.log.String(), "\n"))
}

func TestCheckpointGoesWithItsTransaction(t *testing.T) {
	a := newAccount(t, 25)
	options := a.options(durable.CheckpointOptions{Every: 10})
	for _, end := range []error{errNegative, nil} {
		err := a.db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
			_, err := tx.CommitOwner(ctx, durable.Commit{Owner: "a", ExpectedPosition: 25, Inbox: a.inbox(), State: durable.Append(number(100))})
			require.NoError(t, err)
			_, err = durable.NewHost(tx, summing, options).Handle(ctx, durable.Grant{Owner: "a"}, a.inbox(), func(int) error { return nil })
			require.NoError(t, err)
			return end
		})
		require.Equal(t, end, err)
		assert.Equal(t, end == nil, a.checkpointPosition() == 26)
	}
	sum, _ := a.coldSum()
	assert.Equal(t, 125, sum)
}

func TestRefusalSavesOnlyOutsideOfTransactions(t *testing.T) {
	a := newAccount(t, 5)
	h := durable.NewHost(a, summing, a.options(durable.CheckpointOptions{Every: 10}))
	refuse := func() {
		a.append(20, 1)
		_, err := h.Handle(t.Context(), durable.Grant{Owner: "a"}, a.inbox(), func(int) error { return errNegative })
		require.ErrorIs(t, err, errNegative)
	}
	refuse()
	assert.Zero(t, a.saves, "the host can't know yet what its store is")
	see(a, h)
	refuse()
	assert.EqualValues(t, 46, a.checkpointPosition())
}

// Another process commits, and saves a checkpoint, after this one has loaded the owner.
func TestCheckpointPastTheImageLoadsAgain(t *testing.T) {
	for _, attempts := range []int{1, 2} {
		a := newAccount(t, 1000)
		a.onLoad = func(img durable.Image, err error) (durable.Image, error) {
			a.onLoad = nil
			a.append(1, 7)
			a.coldSum()
			a.records.Store(0)
			return img, err
		}
		options := a.options(durable.CheckpointOptions{Every: 10})
		options.Attempts = attempts
		var sum int
		_, err := durable.NewHost(a, summing, options).Handle(t.Context(), durable.Grant{Owner: "a"}, a.inbox(), func(s int) error {
			sum = s
			return nil
		})
		if attempts == 1 {
			require.ErrorAs(t, err, new(*durable.PositionConflictError))
			continue
		}
		require.NoError(t, err)
		assert.Equal(t, 1007, sum)
		assert.LessOrEqual(t, a.records.Load(), int64(102))
	}
}

func TestConflictAppliesOnlyTheNewEvents(t *testing.T) {
	a := newAccount(t, 1000)
	a.onCommit = func(ctx context.Context, c durable.Commit) (durable.Committed, error) {
		a.onCommit = nil
		a.append(1, 7)
		return a.db.CommitOwner(ctx, c)
	}
	sum, records := see(a, durable.NewHost(a, summing, nil))
	assert.Equal(t, 1007, sum)
	assert.EqualValues(t, 1002, records)
}

// Each call ends after three pages of a long history. Together they must get through it.
func TestInterruptedCallsReachTheFirstCheckpoint(t *testing.T) {
	a := newAccount(t, 1)
	h := durable.NewHost(a, summing, a.options(durable.CheckpointOptions{}))
	see(a, h)
	a.append(3000, 1)
	for calls := 0; a.checkpointPosition() == 0; calls++ {
		require.Less(t, calls, 10)
		ctx, cancel := context.WithCancel(t.Context())
		pages := 0
		a.onHistory = func(durable.ReadHistory) {
			pages++
			if pages > 3 {
				cancel()
			}
		}
		_, _ = h.Handle(ctx, durable.Grant{Owner: "a"}, a.inbox(), func(int) error { return nil })
		cancel()
	}
	a.onHistory = nil
	sum, _ := a.coldSum()
	assert.Equal(t, 3001, sum)
}

func TestMalformedCheckpointOptions(t *testing.T) {
	db := memory.New()
	for name, h := range map[string]*durable.Host[int, look[int], int]{
		"Every": durable.NewHost(db, summing, &durable.HostOptions{Checkpoints: &durable.CheckpointOptions{Every: -1}}),
		"codec": durable.NewHost(db, summing, &durable.HostOptions{Checkpoints: &durable.CheckpointOptions{Codec: durable.Codec{Encode: json.Marshal}}}),
		"store": durable.NewHost(&tap{Store: db}, summing, &durable.HostOptions{Checkpoints: &durable.CheckpointOptions{}}),
	} {
		_, err := h.Acquire(t.Context(), "a")
		require.ErrorIs(t, err, countersign.ErrMalformed, name)
		assert.ErrorContains(t, err, name)
	}
}

// Each call has a new host, as after a restart or in a transaction.
func BenchmarkColdHandle(b *testing.B) {
	for _, events := range []int{1_000, 100_000} {
		b.Run(fmt.Sprintf("history=%d", events), func(b *testing.B) {
			a := newAccount(b, events)
			options := a.options(durable.CheckpointOptions{})
			see(a, durable.NewHost(a, summing, options))
			b.ReportAllocs()
			for b.Loop() {
				see(a, durable.NewHost(a, summing, options))
			}
		})
	}
}

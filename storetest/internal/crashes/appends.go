package crashes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/suite"
)

const (
	defaultCrashEffects = 2_000 // unless Ladder.Effects is set
	crashWorkers        = 8     // goroutines of a child
	minCrashKills       = 8     // fewer kills are a failure
	maxCrashChildren    = 500   // then the test gives up
)

func (l Ladder) effectCount() int {
	if l.Effects > 0 {
		return l.Effects
	}
	return defaultCrashEffects
}

// CrashAppends appends effects with receipts while it kills the store again and again, and checks that none is lost or duplicated.
// In a child process, it appends and does not return.
func CrashAppends(t *testing.T, l Ladder) {
	t.Helper()
	switch os.Getenv(LadderTest) {
	case "":
		crashAppends(t, l)
	case t.Name():
		os.Exit(appendUntilKilled(l))
	}
}

// appendStore has the interfaces that the children need.
type appendStore interface {
	suite.Backend
	eventlog.Store
	receipt.Store
}

var crashed = countersign.Namespace{EventStore: "crashed", Name: "effects"}

func openAppends(ctx context.Context, l Ladder, location string, step func()) (appendStore, error) {
	b, err := l.Open(ctx, location, step)
	if err != nil {
		return nil, err
	}
	s, ok := b.(appendStore)
	if !ok {
		return nil, errors.Join(fmt.Errorf("%T does not implement eventlog.Store and receipt.Store", b), b.Close())
	}
	return s, nil
}

func crashAppends(t suite.T, l Ladder) {
	t.Helper()
	newLocation := suite.T.TempDir
	if l.New != nil {
		newLocation = l.New
	}
	location := newLocation(t)
	responses := map[int]string{} // by effect, the response that a child received
	kills, effects := 0, l.effectCount()
	seed := suite.NewSeed(t)
	for attempt := 1; len(responses) < effects; attempt++ {
		if attempt > maxCrashChildren {
			t.Fatalf("after %d child processes, only %d of %d effects are done", maxCrashChildren, len(responses), effects)
		}
		killed, err := spawnAppends(t, suite.NewRand(seed, attempt), location, attempt, effects, responses)
		if err != nil {
			t.Fatalf("child %d: %v", attempt, err)
		}
		if killed {
			kills++
		}
	}
	if kills < min(minCrashKills, effects/250) {
		t.Errorf("only %d children were killed: the store does not call step around each of its I/O operations", kills)
	}
	s, err := openAppends(t.Context(), l, location, func() {})
	if err != nil {
		t.Fatalf("reopen the store: %v", err)
	}
	defer func() { _ = s.Close() }()
	if err := checkCrashAppends(t.Context(), s, effects, responses); err != nil {
		t.Fatalf("after %d kills: %v", kills, err)
	}
	t.Logf("%d effects, %d kills", effects, kills)
}

// spawnAppends runs a child until it is killed or has appended all effects, and adds the
// responses that it received. It fails if an effect had another response before.
func spawnAppends(t suite.T, r *rand.Rand, location string, attempt, effects int, responses map[int]string) (killed bool, err error) {
	var finished []string
	for n := range effects {
		if _, done := responses[n]; done && r.IntN(20) > 0 { // some finished effects are sent again
			finished = append(finished, strconv.Itoa(n))
		}
	}
	const patience = 5 * time.Minute
	input := fmt.Sprintf("%d %s", r.Uint64(), strings.Join(finished, " ")) // the child's seed comes first
	unharmed, err := runChild(t, location, strconv.Itoa(attempt), input, patience, func(line string) error {
		number, response, _ := strings.Cut(line, " ")
		n, err := strconv.Atoi(number)
		if err != nil {
			return fmt.Errorf("unexpected output of the child: %q", line)
		}
		if first, known := responses[n]; known && first != response {
			return fmt.Errorf("effect %d: the first response was %s, a later one is %s", n, first, response)
		}
		responses[n] = response
		return nil
	})
	return err == nil && !unharmed, err
}

// appendUntilKilled is the child process. If it finishes, it returns the exit code of
// the process.
func appendUntilKilled(l Ladder) int {
	ctx := context.Background()
	attempt := os.Getenv(ladderStep)
	in, err := io.ReadAll(os.Stdin)
	if err != nil {
		fmt.Println(err)
		return 1
	}
	var seed uint64
	if _, err := fmt.Sscan(string(in), &seed); err != nil {
		fmt.Println("read the seed:", err)
		return 1
	}
	r := suite.NewRand(seed, 0)
	finished := strings.Fields(string(in))[1:]
	effects := l.effectCount()
	// The child kills itself some steps after a random number of answers. So the number
	// of kills does not depend on how many steps the store makes.
	var answers, left atomic.Int64
	minAnswers := r.Int64N(200)
	left.Store(1 + r.Int64N(40))
	var output sync.Mutex
	s, err := openAppends(ctx, l, os.Getenv(ladderLocation), func() {
		if answers.Load() >= minAnswers && left.Add(-1) == 0 {
			output.Lock() // no other goroutine may print after this
			fmt.Printf("\n%skilled\n", ladderMark)
			killSelf()
		}
	})
	if err != nil {
		fmt.Println("open:", err)
		return 1
	}
	if _, err := s.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: crashed.EventStore, Types: []eventlog.EventType{{ID: "happened", Schema: []byte(`{"type":"object"}`)}}}); err != nil && !errors.Is(err, countersign.ErrUnknownOutcome) {
		fmt.Println("register:", err)
		return 1
	}
	var next atomic.Int64
	var wg sync.WaitGroup
	errs := make([]error, crashWorkers)
	for i := range crashWorkers {
		wg.Go(func() {
			for errs[i] == nil {
				n := int(next.Add(1)) - 1
				if n >= effects {
					return
				}
				if slices.Contains(finished, strconv.Itoa(n)) {
					continue
				}
				var res receipt.Result
				if res, errs[i] = appendEffect(ctx, s, n, attempt); errs[i] == nil {
					output.Lock()
					fmt.Printf("\n%s%d %s\n", ladderMark, n, res.Receipt.Response)
					output.Unlock()
					answers.Add(1)
				}
			}
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		fmt.Println(err)
		return 1
	}
	output.Lock() // no background goroutine may report a kill after this
	fmt.Printf("\n%sthrough\n", ladderMark)
	return 0
}

// appendEffect appends an effect and retries until it is answered. The content differs
// in each attempt, so that the test can see which attempt was committed.
func appendEffect(ctx context.Context, s appendStore, n int, attempt string) (receipt.Result, error) {
	req := receipt.AppendWithReceipt{
		AppendEvents: eventlog.AppendEvents{Sequence: eventlog.Log(crashed)},
		Occurrence:   fmt.Sprint("occurrence ", n), Effect: "effect",
		Response: fmt.Appendf(nil, `{"effect":%d,  "attempt":%s}`, n, attempt),
	}
	for range 1 + n%3 {
		req.Events = append(req.Events, eventlog.Event{Type: "happened", Source: req.Occurrence, CausationID: attempt, Content: req.Response})
	}
	for tries := 0; ; tries++ {
		res, err := appendOnce(ctx, s, n, req)
		again := errors.Is(err, countersign.ErrRetryable) || errors.Is(err, countersign.ErrUnknownOutcome)
		if !again || tries == 1_000 {
			return res, err
		}
		time.Sleep(time.Millisecond)
	}
}

// withOwnerCommit reports whether the effect is appended in one transaction with an
// owner's commit.
func withOwnerCommit(s appendStore, n int) (store.Transactor, bool) {
	t, _ := s.(store.Transactor)
	has := store.CapabilitiesOf(s)
	return t, has.Transactions && has.Owners && n%5 == 0
}

func appendOnce(ctx context.Context, s appendStore, n int, req receipt.AppendWithReceipt) (receipt.Result, error) {
	t, ok := withOwnerCommit(s, n)
	if !ok {
		return s.AppendWithReceipt(ctx, req)
	}
	var res receipt.Result
	err := t.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		if _, err := tx.CreateOwner(ctx, durable.CreateOwner{Owner: req.Occurrence, Mode: durable.EventHistory}); err != nil {
			return err
		}
		_, err := tx.CommitOwner(ctx, durable.Commit{
			Owner: req.Occurrence, Inbox: durable.Inbox{ID: "message", Fingerprint: []byte("sum")},
			State: durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: req.Response}),
		})
		if err != nil {
			return err
		}
		res, err = tx.AppendWithReceipt(ctx, req)
		return err
	})
	return res, err
}

// checkOwnerCommit compares the owner that was committed with an effect with the
// response to that effect.
func checkOwnerCommit(ctx context.Context, s appendStore, n int, response string) error {
	if _, ok := withOwnerCommit(s, n); !ok {
		return nil
	}
	img, err := durable.Recover(ctx, s.(durable.Store), fmt.Sprint("occurrence ", n))
	if err != nil {
		return fmt.Errorf("the owner of effect %d: %w", n, err)
	}
	if len(img.History) != 1 || string(img.History[0].Payload.Bytes) != response {
		return fmt.Errorf("the owner of effect %d was not committed in the same transaction as the receipt, whose response is %s: %+v", n, response, img)
	}
	return nil
}

// checkCrashAppends compares the store's events and receipts with the responses that the
// children received.
func checkCrashAppends(ctx context.Context, s appendStore, effects int, responses map[int]string) error {
	held := map[string][]eventlog.Recorded{}
	next := uint64(0)
	for e, err := range eventlog.Events(ctx, s, eventlog.ReadEvents{Sequence: eventlog.Log(crashed)}) {
		if err != nil {
			return err
		}
		if e.Number != next {
			return fmt.Errorf("event %d is followed by event %d", next-1, e.Number)
		}
		next++
		held[e.Source] = append(held[e.Source], e)
	}
	for n := range effects {
		id := fmt.Sprint("occurrence ", n)
		r, there, err := receipt.Get(ctx, s, receipt.Key{Namespace: crashed, Occurrence: id, Effect: "effect"})
		if err != nil {
			return err
		}
		events := held[id]
		switch {
		case !there:
			return fmt.Errorf("effect %d was acknowledged, but it has no receipt", n)
		case string(r.Response) != responses[n]:
			return fmt.Errorf("the receipt of effect %d has the response %s, but its caller received %s", n, r.Response, responses[n])
		case len(events) != 1+n%3:
			return fmt.Errorf("effect %d has %d events, want %d", n, len(events), 1+n%3)
		case r.First != events[0].Number || r.Last != events[len(events)-1].Number || r.Last-r.First+1 != uint64(len(events)):
			return fmt.Errorf("the receipt of effect %d names the events %d to %d, but they are %d to %d", n, r.First, r.Last, events[0].Number, events[len(events)-1].Number)
		}
		for _, e := range events {
			if string(e.Content) != responses[n] {
				return fmt.Errorf("an event of effect %d comes from another attempt than its receipt: %s, want %s", n, e.Content, responses[n])
			}
		}
		if err := checkOwnerCommit(ctx, s, n, responses[n]); err != nil {
			return err
		}
		delete(held, id)
	}
	if len(held) > 0 {
		return fmt.Errorf("the sequence has events of %d effects that were never sent", len(held))
	}
	return nil
}

package answers

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A till is the database of one caller, and lists the messages whose handlers it has committed. Unlike
// [session.OnceDB], it passes on the backend's own transactions, which a batch needs.
type till struct {
	db            store.Transactor
	pending, sold []string
	pause         time.Duration // of each handler
}

func tillOf(hd *session.Handle) *till { return &till{db: hd.Backend.(store.Transactor)} }

// InTx implements [once.Database].
func (l *till) InTx(ctx context.Context, body func(context.Context, once.Tx) error) error {
	err := l.db.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		l.pending = nil
		return body(ctx, tx.(once.Tx))
	})
	if err == nil {
		l.sold = append(l.sold, l.pending...)
	}
	return err
}

func (l *till) sell(ctx context.Context, m once.Message) error {
	_, err := once.Do(ctx, l, m, func(context.Context, once.Tx) (struct{}, error) {
		l.pending = []string{m.ID}
		time.Sleep(l.pause)
		return struct{}{}, nil
	})
	return err
}

// sellAll handles messages in batches. The one with the id "failing" fails.
func (l *till) sellAll(ctx context.Context, messages ...once.Message) []error {
	return once.DoAll(ctx, l, messages, func(_ context.Context, _ once.Tx, batch iter.Seq2[context.Context, int]) error {
		for _, i := range batch {
			if messages[i].ID == "failing" {
				return model.ErrBody
			}
			l.pending = append(l.pending, messages[i].ID)
		}
		time.Sleep(l.pause)
		return nil
	})
}

// sellInBatches sends each sort of message that a batch must tell apart, before and after pruning.
func sellInBatches(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	l := tillOf(s.Store)
	expect := func(messages []once.Message, want []string, sold ...string) {
		t.Helper()
		l.sold = nil
		errs := l.sellAll(t.Context(), messages...)
		got := make([]string, len(errs))
		for i, err := range errs {
			got[i] = fmt.Sprintf("%T", err)
		}
		if !slices.Equal(got, want) || !slices.Equal(l.sold, sold) {
			t.Fatalf("want the errors %v and the sales %q, got %v and %q", want, sold, errs, l.sold)
		}
	}
	const fine, conflict, failed, gap = "<nil>", "*once.IDConflictError", "*once.HandlerError", "*countersign.RetentionGapError"
	first := s.DB.Clock.Now()
	message := func(id, body string, at time.Time) once.Message {
		return once.Message{Handler: "sell", ID: id, Body: []byte(body), PublishedAt: at}
	}
	b, a, upper := message("b", "", first), message("a", "", first), message("A", "", first)
	expect([]once.Message{b, a, b, message("a", "other", first), upper, message("failing", "", first)},
		[]string{fine, fine, fine, conflict, fine, failed}, "b", "a", "A")

	// An id that has outlived its answer, as those of ack.Once do.
	undated := once.Message{Handler: "sell", ID: "undated", PublishedNow: true}
	err := l.InTx(t.Context(), func(ctx context.Context, tx once.Tx) error {
		key := once.Key{Handler: "sell", ID: "undated", BodySum: sha256.Sum256(nil), PublishedNow: true, KeepsID: true}
		_, err := tx.LockMessage(ctx, key)
		return cmp.Or(err, tx.RecordAnswer(ctx, once.Record{Key: key, Answer: []byte("{}")}))
	})
	if err != nil {
		t.Fatalf("record an answer: %v", err)
	}

	s.DB.Clock.Pass(3 * sample.Day)
	resent := message("b", "", s.DB.Clock.Now())
	expect([]once.Message{a, resent}, []string{fine, fine})
	s.DB.Clock.Pass(3 * sample.Day)
	if p := s.Prune(retention.Policy{Answers: 5 * sample.Day}); p.Answers != 3 {
		t.Fatalf("want all answers deleted but that of the republished message, got %+v", p)
	}
	late := []once.Message{a, resent, undated, message("c", "", s.DB.Clock.Now())}
	expect(late, []string{gap, fine, fine, fine}, "c")
	expect(late, []string{gap, fine, fine, fine})
}

// sellInBatchesAtOnce sends the same messages to two processes, in batches with different orders and one by one.
func sellInBatchesAtOnce(t suite.T, h suite.Harness) {
	const rounds, size = 3, 8
	handles := session.New(t, h).DB.Pool()
	tills := make([]*till, 4)
	for caller := range tills {
		tills[caller] = tillOf(handles(caller))
		tills[caller].pause = 2 * time.Millisecond
	}
	var want, sold []string
	for round := range rounds {
		messages := make([]once.Message, size)
		for i := range messages {
			messages[i] = once.Message{Handler: "sell", ID: fmt.Sprint(round, "-", i)}
			want = append(want, messages[i].ID)
		}
		var wg sync.WaitGroup
		for caller, l := range tills {
			wg.Go(func() {
				defer suite.FailOnPanic(t)
				_, err := session.RetryUntilDone(t.Context(), func() (_ struct{}, err error) {
					if caller == 0 {
						err = l.sell(t.Context(), messages[size/2])
					} else {
						err = cmp.Or(l.sellAll(t.Context(), slices.Concat(messages[2*caller:], messages[:2*caller])...)...)
					}
					if _, broken := errors.AsType[*store.UnusableError](err); broken { // another try would not help
						err = errkind.Without(err)
					}
					return struct{}{}, err
				})
				if err != nil {
					t.Errorf("caller %d: %v", caller, err)
				}
			})
		}
		wg.Wait()
	}
	for _, l := range tills {
		sold = append(sold, l.sold...)
	}
	if slices.Sort(sold); !slices.Equal(sold, want) {
		t.Errorf("want each message handled once, got %q", sold)
	}
}

package answers

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// Cases are about messages that are handled once, and their answers.
var Cases = []suite.Case{
	{Group: "once", Name: "each_message_is_handled_once", Needs: []suite.Need{suite.NeedAnswers, suite.NeedOwners}, Run: handleMessages},
	{Group: "once", Name: "answers_come_back_byte_by_byte", Needs: []suite.Need{suite.NeedAnswers}, Run: storeAnswers},
	{Group: "once", Name: "concurrent_deliveries_get_one_answer", Needs: []suite.Need{suite.NeedAnswers, suite.NeedOwners}, Run: deliverAtOnce},
	{Group: "once", Name: "batches_handle_only_new_messages", Needs: []suite.Need{suite.NeedAnswers, suite.NeedRetention}, Run: sellInBatches},
	{Group: "once", Name: "concurrent_batches_handle_each_message_once", Needs: []suite.Need{suite.NeedAnswers}, Run: sellInBatchesAtOnce},
	{Group: "once", Name: "answers_outlive_their_latest_publication", Needs: []suite.Need{suite.NeedAnswers, suite.NeedOwners, suite.NeedRetention}, Run: keepResentAnswers},
	{Group: "once", Name: "ids_can_outlive_their_answers", Needs: []suite.Need{suite.NeedAnswers, suite.NeedOwners, suite.NeedRetention}, Run: keepIDs},
	{Group: "once", Name: "erased_answers_stay_handled", Needs: []suite.Need{suite.NeedAnswers, suite.NeedOwners, suite.NeedAnswerEraser}, Run: eraseAnswers},
	{Group: "once", Name: "rejected_messages_are_listed", Needs: []suite.Need{suite.NeedAnswers, suite.NeedLedgerOperations, suite.NeedRetention}, Run: listRejectedMessages},
	{Group: "once", Name: "positions_can_be_reused", Needs: []suite.Need{suite.NeedAnswers, suite.NeedRetention}, Run: reusePositionWithOnce},
	{Group: "evidence", Name: "positions_can_be_reused", Needs: []suite.Need{suite.NeedLedger, suite.NeedRetention}, Run: reusePositionWithGate},
}

func handleMessages(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Create("till", durable.EventHistory)
	sold := uint64(0)
	expect := func(m once.Message, answer string, fails error, want string, ok func(error) bool, sells uint64) {
		t.Helper()
		got, err := session.Deliver(t.Context(), s.Store, "till", m, answer, fails)
		sold += sells
		if n := session.Sales(t, s.Store, "till"); got != want || !ok(err) || n != sold {
			t.Fatalf("message %q of handler %q, body %q: want the answer %q and %d sales, got %q, %v and %d sales", m.ID, m.Handler, m.Body, want, sold, got, err, n)
		}
	}
	fine := func(err error) bool { return err == nil }
	for i, p := range sample.Joined {
		m := once.Message{Handler: p[0], ID: p[1], Body: []byte("one book")}
		first := fmt.Sprint("answer ", i)
		expect(m, first, nil, first, fine, 1)
		expect(m, "another", nil, first, fine, 0)
		m.Body = []byte("two books")
		expect(m, "another", nil, "", func(err error) bool {
			conflict, ok := errors.AsType[*once.IDConflictError](err)
			return ok && conflict.Handler == p[0] && conflict.ID == p[1] && !once.AckSafe(err)
		}, 0)
	}
	if err := s.DB.Close(); err != nil {
		t.Errorf("close: %v", err)
	}
	s.Store = s.DB.Handle()
	m := once.Message{Handler: sample.Joined[0][0], ID: sample.Joined[0][1], Body: []byte("one book")}
	expect(m, "another", nil, "answer 0", fine, 0)

	refused := func(err error) bool {
		r, ok := errors.AsType[*once.RefusedError](err)
		return ok && r.Reason == "sold out" && once.AckSafe(err)
	}
	m.ID = "refused"
	expect(m, "", once.Refuse(errors.New("sold out")), "", refused, 0)
	expect(m, "now there are some", nil, "", refused, 0)
	m.ID = "failed"
	expect(m, "lost", model.ErrBody, "", func(err error) bool { return errors.Is(err, model.ErrBody) && errors.Is(err, countersign.ErrRetryable) }, 0)
	expect(m, "second", nil, "second", fine, 1)
}

// storeAnswers records answers that a database may change, and keys and answers that it must refuse.
// Before each, LockMessage must find nothing, and after it the record, also within the transaction.
func storeAnswers(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	record := func(ctx context.Context, tx session.OnceTx, r once.Record) error {
		if found, err := tx.LockMessage(ctx, r.Key); found != nil || err != nil {
			return errors.Join(fmt.Errorf("there must be no record yet, got %+v", found), err)
		}
		sent := deep.Clone(r)
		defer deep.Scribble(sent) // the store keeps none of it
		return tx.RecordAnswer(ctx, sent)
	}
	find := func(ctx context.Context, tx session.OnceTx, r once.Record) error {
		found, err := tx.LockMessage(ctx, r.Key)
		if found == nil || deep.Text(*found) != deep.Text(r) {
			return errors.Join(fmt.Errorf("want the record %s, got %s", deep.Text(r), deep.Text(found)), err)
		}
		return nil
	}
	db := session.DatabaseOf(s.Store)
	for i, answer := range append(sample.Hostile, strings.Repeat("x", once.MaxAnswerBytes)) {
		r := once.Record{Key: once.Key{Handler: "a \xf0\x9f\x92\xa1", ID: fmt.Sprint("ä", i), BodySum: [32]byte{0, 1, 0xff}}, Refused: i%2 == 0, Answer: []byte(answer)}
		for _, end := range []error{model.ErrBody, nil} {
			err := db.InTx(t.Context(), func(ctx context.Context, tx session.OnceTx) error {
				if err := errors.Join(record(ctx, tx, r), find(ctx, tx, r)); err != nil {
					return err
				}
				return end
			})
			if !errors.Is(err, end) || err != end { //nolint:errorlint // as it is
				t.Fatalf("record %d: want %v, got %v", i, end, err)
			}
		}
		if err := db.InTx(t.Context(), func(ctx context.Context, tx session.OnceTx) error { return find(ctx, tx, r) }); err != nil {
			t.Fatalf("record %d, after the commit: %v", i, err)
		}
	}
	err := db.InTx(t.Context(), func(ctx context.Context, tx session.OnceTx) error {
		for _, bad := range deep.BadTexts {
			for _, key := range []once.Key{{Handler: bad, ID: "m"}, {Handler: "h", ID: bad}} {
				if _, err := tx.LockMessage(ctx, key); key.Check() != nil && !errors.Is(err, countersign.ErrMalformed) {
					t.Errorf("LockMessage of %s: want a malformed key, got %v", deep.Text(key), err)
				}
			}
		}
		large := once.Record{Key: once.Key{Handler: "h", ID: "m"}, Answer: make([]byte, once.MaxAnswerBytes+1)}
		if err := record(ctx, tx, large); !errors.Is(err, countersign.ErrMalformed) {
			t.Errorf("RecordAnswer of %d bytes: want a LimitError, got %v", len(large.Answer), err)
		}
		return nil
	})
	if err != nil {
		t.Errorf("a refusal must leave the transaction usable, got %v", err)
	}
}

// deliverAtOnce delivers the same messages to two processes at the same time.
func deliverAtOnce(t suite.T, h suite.Harness) {
	const messages, callers = 10, 6
	s := session.New(t, h)
	s.Create("till", durable.EventHistory)
	handles := s.DB.Pool()
	var answers [messages][callers]string
	var wg sync.WaitGroup
	for caller := range callers {
		wg.Go(func() {
			defer suite.FailOnPanic(t)
			for n := range messages {
				answer, err := session.RetryUntilDone(t.Context(), func() (string, error) {
					answer, err := session.Deliver(t.Context(), handles(caller), "till", once.Message{Handler: "sell", ID: fmt.Sprint(n)}, fmt.Sprint("of caller ", caller), nil)
					if _, broken := errors.AsType[*store.UnusableError](err); broken { // another try would not help
						err = errkind.Without(err)
					}
					return answer, err
				})
				if answers[n][caller] = answer; err != nil {
					t.Errorf("message %d: %v", n, err)
				}
			}
		})
	}
	wg.Wait()
	for n, all := range answers {
		for _, answer := range all {
			if answer != all[0] {
				t.Errorf("message %d was answered by %q", n, all)
				break
			}
		}
	}
	if n := session.Sales(t, s.Store, "till"); n != messages {
		t.Errorf("%d messages have left %d sales", messages, n)
	}
}

func keepResentAnswers(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Create("till", durable.EventHistory)
	send := func(published time.Time, answer string) {
		t.Helper()
		m := once.Message{Handler: "sell", ID: "message", PublishedAt: published}
		if got, err := session.Deliver(t.Context(), s.Store, "till", m, answer, nil); got != "first" || err != nil {
			t.Fatalf("%+v: want the first answer, got %q, %v", m, got, err)
		}
	}
	policy := retention.Policy{Answers: 5 * sample.Day}
	original := s.DB.Clock.Now()
	send(original, "first")
	s.DB.Clock.Pass(3 * sample.Day)
	resent := s.DB.Clock.Now()
	send(resent, "second")
	send(original, "third") // a late delivery must not move the time back
	s.DB.Clock.Pass(3 * sample.Day)
	s.Prune(policy)
	send(resent, "fourth")

	s.DB.Clock.Pass(6 * sample.Day)
	if p := s.Prune(policy); p.Answers != 1 {
		t.Errorf("want the answer deleted in the end, got %+v", p)
	}
	_, err := session.Deliver(t.Context(), s.Store, "till", once.Message{Handler: "sell", ID: "message", PublishedAt: resent}, "fifth", nil)
	if _, gap := errors.AsType[*countersign.RetentionGapError](err); !gap {
		t.Errorf("want a retention gap after pruning, got %v", err)
	}
}

// keepIDs stores a record as ack.Once does for a message without a time.
func keepIDs(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	key := once.Key{Handler: "sell", ID: "undated", BodySum: [32]byte{1}, PublishedNow: true, KindSum: 7, KeepsID: true}
	deliver := func() (found *once.Record) {
		t.Helper()
		err := s.Store.Backend.(store.Transactor).Atomically(t.Context(), func(ctx context.Context, tx store.Backend) (err error) {
			if found, err = tx.(once.Tx).LockMessage(ctx, key); found != nil || err != nil {
				return err
			}
			return tx.(once.Tx).RecordAnswer(ctx, once.Record{Key: key, Refused: true, Answer: []byte("personal")})
		})
		if err != nil {
			t.Fatalf("deliver: %v", err)
		}
		return found
	}
	deliver()
	for _, wanted := range []int{1, 0} {
		s.DB.Clock.Pass(2 * sample.Day)
		if p := s.Prune(retention.Policy{Answers: sample.Day}); p.Answers != wanted {
			t.Errorf("want %d answers deleted, got %+v", wanted, p)
		}
		r := deliver()
		if r == nil || len(r.Answer) > 0 || !r.Refused || r.BodySum != key.BodySum || r.KindSum != key.KindSum {
			t.Fatalf("want the record of %+v without its content, got %+v", key, r)
		}
	}
}

func eraseAnswers(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	eraser := s.Store.Backend.(once.Eraser)
	s.Create("till", durable.EventHistory)
	send := func(id string, fails error) (string, error) {
		s.DB.Clock.Pass(time.Minute)
		return session.Deliver(t.Context(), s.Store, "till", once.Message{Handler: "sell", ID: id, PublishedAt: s.DB.Clock.Now()}, "personal", fails)
	}
	for id, fails := range map[string]error{"answered": nil, "kept": nil, "refused": once.Refuse(errors.New("personal"))} {
		if _, err := send(id, fails); !once.AckSafe(err) {
			t.Fatalf("message %q: %v", id, err)
		}
	}
	if _, err := eraser.EraseAnswer(t.Context(), once.EraseAnswer{Handler: "sell", ID: "kept"}); !errors.Is(err, countersign.ErrMalformed) {
		t.Errorf("want an erasure without an operator refused, got %v", err)
	}
	for _, id := range []string{"answered", "refused", "answered", "unknown"} {
		found, err := eraser.EraseAnswer(t.Context(), once.EraseAnswer{Handler: "sell", ID: id, Operator: "ada"})
		if found != (id != "unknown") || err != nil {
			t.Fatalf("erase %q: found %t, %v", id, found, err)
		}
	}
	if got, err := send("answered", nil); !errors.Is(err, once.ErrErased) || !once.AckSafe(err) {
		t.Errorf("want an erased answer, got %q, %v", got, err)
	}
	_, err := send("refused", nil)
	if refusal, ok := errors.AsType[*once.RefusedError](err); !ok || refusal.Reason != "" {
		t.Errorf("want a refusal without a reason, got %v", err)
	}
	if got, err := send("kept", nil); got != "personal" || err != nil {
		t.Errorf("want the other answer kept, got %q, %v", got, err)
	}
	if n := session.Sales(t, s.Store, "till"); n != 2 {
		t.Errorf("2 messages have left %d sales", n)
	}
	if !s.CanTest(suite.NeedActs) {
		return
	}
	if page, err := s.Store.Backend.(audit.Store).ListActs(t.Context(), audit.ListActs{}); len(page.Acts) != 2 || err != nil {
		t.Errorf("want an act for each of 2 erasures, got %+v, %v", page.Acts, err)
	}
}

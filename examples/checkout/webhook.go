package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

const maxWebhookBytes = 4 << 10

// A Settlement is the bank's message that the money of a payment has arrived.
type Settlement struct {
	Event     string    // the same in each delivery
	CreatedAt time.Time // by the bank's clock, and also the same in each delivery
	Order     string
}

// settle tells a checkout of its settlement. The signal commits together with the answer, so a repeated delivery sends no second one.
// A settlement that the checkout will not take is kept for the accountants, in the same transaction.
func settle(ctx context.Context, db *sqlite.Store, s Settlement) (answer string, err error) {
	message := once.Message{Handler: "settlement", ID: s.Event, PublishedAt: s.CreatedAt}
	return once.Do(ctx, db, message, func(ctx context.Context, tx *sqlite.Tx) (string, error) {
		_, err := settled.SendOnce(ctx, tx, checkout.Ref(s.Order), s.Event, s)
		if _, isLate := errors.AsType[*flow.TooLateError](err); isLate {
			_, err = tx.SQL.ExecContext(ctx, "INSERT INTO late_settlements VALUES (?, ?)", s.Event, s.Order)
			return "too late", err
		}
		return "accepted", err
	})
}

// webhook receives settlements. A real one checks the bank's signature first.
func webhook(db *sqlite.Store) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var s Settlement
		err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxWebhookBytes)).Decode(&s)
		if err != nil || s.Event == "" || s.Order == "" || s.CreatedAt.IsZero() {
			http.Error(w, "the body is not a settlement", http.StatusBadRequest)
			return
		}
		answer, err := settle(r.Context(), db, s)
		if _, isUnknown := errors.AsType[*flow.UnknownError](err); isUnknown {
			http.Error(w, "there is no such order", http.StatusNotFound)
			return
		}
		if once.IsDeadLetter(err) { // for example, so old that retention may have deleted its answer
			http.Error(w, "check this settlement by hand", http.StatusUnprocessableEntity)
			return
		}
		if err != nil {
			http.Error(w, "deliver it again", http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, answer)
	}
}

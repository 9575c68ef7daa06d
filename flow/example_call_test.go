package flow_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/store/memory"
)

// The bank charges the card, and its answer is lost. The look-up finds the charge.
func ExampleCall() {
	ctx := context.Background()
	db := memory.New()
	bank := Bank{}
	errNoFunds := errors.New("402 Payment Required")
	errBusy := errors.New("429 Too Many Requests")
	post := func(_ context.Context, key, card string) (Payment, error) {
		bank[key] = Payment{Card: card}
		return Payment{}, errors.New("timeout")
	}

	worker := newQuietWorker(db)
	pay := flow.Define[string, Payment]("pay", flow.Options{})
	pay.Handle(worker, func(f *flow.Run, card string) (Payment, error) {
		return flow.Call(f, "charge", func(ctx context.Context, key string) (Payment, error) {
			payment, err := post(ctx, key, card) // send the key along, so that bank.find can find the charge
			switch {
			case errors.Is(err, errNoFunds):
				return Payment{}, ErrDeclined // no effect, and the handler decides what follows
			case errors.Is(err, errBusy):
				return Payment{}, flow.NotDone("the bank is busy") // no effect, and it is called again later
			}
			return payment, err // after any other error, the call is in doubt
		}, bank.find)
	})

	ref, err := pay.Start(ctx, db, "visa", nil)
	panicOn(err)
	runDueFlows(ctx, worker)
	payment, err := ref.Wait(ctx, db)
	fmt.Println(payment.Card, len(bank), err)
	// Output: visa 1 <nil>
}

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
)

// An Account has the loyalty points of a customer.
type Account struct{ Points int }

// The commands and events of an account.
type (
	// Earn gives a point for each whole euro.
	Earn struct{ Cents int }
	// Spend takes points away.
	Spend struct{ Points int }

	// Earned follows Earn.
	Earned struct {
		Meta
		Points int
	}
	// Spent follows Spend.
	Spent struct {
		Meta
		Points int
	}
)

var accountMachine = durable.Machine[Account, Request, Event]{
	IDPrefix: "account-",
	Version:  1,
	Codecs:   []durable.Codec{durable.Types(2, map[string]Event{"earned": Earned{}, "spent": Spent{}})},
	Apply: func(a Account, event Event) Account {
		switch e := event.(type) {
		case Earned:
			a.Points += e.Points
		case Spent:
			a.Points -= e.Points
		}
		return a
	},
	Decide: func(a Account, r Request) (d durable.Decision[Event], err error) {
		switch c := r.Command.(type) {
		case Earn:
			d.Events = []Event{Earned{r.Meta, c.Cents / 100}}
		case Spend:
			if c.Points <= 0 || c.Points > a.Points {
				return d, fmt.Errorf("the account has %d points", a.Points)
			}
			d.Events = []Event{Spent{r.Meta, c.Points}}
		default:
			return d, unknownCommand(r.Command)
		}
		return d, nil
	},
}

// rewardCustomers returns the publisher of the outbox. It gives each paid order to its customer's account. The relay can repeat a
// publication, and the account recognises that by its id.
func rewardCustomers(accounts *durable.Host[Account, Request, Event]) relay.PublisherFunc {
	return func(ctx context.Context, p relay.Publication) error {
		if p.Effect.Kind != orderPaid {
			return fmt.Errorf("unknown kind %q", p.Effect.Kind)
		}
		var paid OrderPaid
		if err := json.Unmarshal(p.Effect.Payload.Bytes, &paid); err != nil {
			return relay.Never(err)
		}
		// The time of the order's commit could be older than the account's retention, if the message has waited for long.
		inbox := durable.Inbox{ID: p.ID, Fingerprint: durable.FingerprintPayload(p.Effect.Payload), PublishedNow: true}
		earn := Request{Meta{At: time.Now().UTC(), By: "shop"}, Earn{Cents: paid.Cents}}
		_, err := accounts.Handle(ctx, durable.Grant{Owner: accountMachine.IDPrefix + paid.Customer}, inbox, earn)
		if _, isClosed := errors.AsType[*durable.ClosedError](err); isClosed {
			return relay.Rejected(err) // drops the points, which a closed account can't use
		}
		if durable.RefusesDelivery(err) {
			return relay.Never(err) // parks the message for an operator, because the customer has earned the points
		}
		return err
	}
}

package peer

// This file is also compiled inside the newest release, so it uses only what that has.

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/projection"
)

// AddToLedger makes a [Process] call [Worker.AddToLedger] with an owner and a message id.
const AddToLedger Verb = "add-to-ledger"

// ImportLedger imports a stream into the owner that the first id names. Each further id is the author of an event.
// It returns the authors of the owner's history.
const ImportLedger Verb = "import-ledger"

// Meta is the metadata of an event.
type Meta struct {
	At time.Time
	By string
}

// Booked is the event of a [Ledger].
type Booked struct {
	Meta
	Body map[string]any
}

// Ledger is a machine whose commands are its events. Its state has a line of text for each.
var Ledger = durable.Machine[[]string, Booked, any]{
	IDPrefix: "ledger-",
	Version:  1,
	Codecs:   []durable.Codec{durable.Types(2, map[string]any{"booked": Booked{}})},
	Apply:    func(lines []string, event any) []string { return append(lines, fmt.Sprint(event)) },
	Decide: func(_ []string, e Booked) (durable.Decision[any], error) {
		return durable.Decision[any]{Events: []any{e}}, nil
	},
}

// AddToLedger handles a message with an event by this worker, and runs the projection "ledgers", which has an entity
// for each event. It returns the owner's state.
func (w Worker) AddToLedger(ctx context.Context, owner, message string) ([]string, error) {
	host := durable.NewHost(w.DB, Ledger, nil)
	inbox := durable.Inbox{ID: message, PublishedNow: true}
	if _, err := host.Handle(ctx, durable.Grant{Owner: owner}, inbox, Booked{Meta: Meta{By: w.Name}}); err != nil {
		return nil, err
	}
	factOf := func(owner string, r durable.Record) (*proof.Fact, error) {
		event, err := Ledger.Decode(owner, r)
		return &proof.Fact{Type: proof.Create, EntityID: fmt.Sprint(r.Position), Value: fmt.Sprint(event)}, err
	}
	if err := projection.New(w.DB, "ledgers", factOf, projection.Options{IDPrefix: Ledger.IDPrefix}).CatchUp(ctx); err != nil {
		return nil, err
	}
	lines, _, err := host.State(ctx, owner)
	return lines, err
}

func (w Worker) importLedger(ctx context.Context, owner string, authors []string) (stored []string, _ error) {
	var stream []any
	for _, author := range authors {
		stream = append(stream, Booked{Meta: Meta{By: author}})
	}
	if err := durable.NewHost(w.DB, Ledger, nil).Import(ctx, owner, stream); err != nil {
		return nil, err
	}
	for record, err := range durable.History(ctx, w.DB, owner, 0) {
		if err != nil {
			return nil, err
		}
		event, err := Ledger.Decode(owner, record)
		if err != nil {
			return nil, err
		}
		stored = append(stored, event.(Booked).By)
	}
	return stored, nil
}

package main

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"reflect"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

// newAPI returns the routes. It believes the header X-User, whereas a real service authenticates its callers.
func newAPI(db *sqlite.Store) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("POST /orders/{id}/add", handleCommand[AddItem](db, orderMachine))
	mux.Handle("POST /orders/{id}/remove", handleCommand[RemoveItem](db, orderMachine))
	mux.Handle("POST /orders/{id}/place", handleCommand[Place](db, orderMachine))
	mux.Handle("POST /orders/{id}/pay", handleCommand[Pay](db, orderMachine))
	mux.Handle("POST /orders/{id}/cancel", handleCommand[Cancel](db, orderMachine))
	mux.Handle("GET /orders", showPlacedOrders(db))
	mux.Handle("GET /orders/{id}", showState(db, orderMachine))
	mux.Handle("GET /orders/{id}/history", showHistory(db, orderMachine))
	mux.Handle("POST /accounts/{id}/spend", handleCommand[Spend](db, accountMachine))
	mux.Handle("GET /accounts/{id}", showState(db, accountMachine))
	mux.Handle("GET /accounts/{id}/history", showHistory(db, accountMachine))
	mux.Handle("GET /sales", showSales(db))
	return mux
}

// handleCommand gives the body of a request to an owner, as a command of the type C. A retry with the same Idempotency-Key gets the
// first response.
func handleCommand[C, State any](db *sqlite.Store, machine durable.Machine[State, Request, Event]) http.Handler {
	return idempotency.Handler(db, func(w http.ResponseWriter, r *http.Request, tx *sqlite.Tx) error {
		owner := machine.IDPrefix + r.PathValue("id")
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return err
		}
		var command C
		err = json.NewDecoder(bytes.NewReader(body)).Decode(&command)
		if err != nil && !errors.Is(err, io.EOF) || durable.CheckOwner(owner) != nil {
			http.Error(w, "send a valid id, and the command as JSON", http.StatusBadRequest)
			return nil
		}
		host := durable.NewHost(tx, machine, &durable.HostOptions{Create: true})
		inbox := durable.Inbox{ID: inboxID(r, body), PublishedNow: true}
		meta := Meta{At: time.Now().UTC(), By: userOf(r)}
		_, events, err := host.HandleEvents(r.Context(), durable.Grant{Owner: owner}, inbox, Request{meta, command})
		switch {
		case errors.Is(err, durable.ErrUnchanged):
		case durable.RefusesDelivery(err):
			return once.Refuse(reasonForClient(err)) // status 409
		case err != nil:
			return err // the client gets a status of 500 or more, and only the log has the text
		}
		if err := updatePlacedOrders(r.Context(), tx, owner, events); err != nil {
			return err
		}
		w.WriteHeader(http.StatusNoContent)
		return nil
	}, idempotency.Options{Caller: userOf, On4xx: idempotency.RollBackRows})
}

func userOf(r *http.Request) string { return cmp.Or(r.Header.Get("X-User"), "guest") }

// inboxID derives an id from a request. The default ids of effects depend on it, so it must be the same if the request
// comes again after the restore of a backup. The body is included because an expired key can come with another command.
func inboxID(r *http.Request, body []byte) string {
	request := fmt.Appendf(nil, "%q %q %q %s", r.URL.Path, r.Header.Get("X-User"), r.Header.Get("Idempotency-Key"), body)
	return fmt.Sprintf("%.16x", sha256.Sum256(request))
}

// reasonForClient returns the error of Decide. The library's own texts have internal ids, and the notes of operators.
func reasonForClient(err error) error {
	if refusal, isOfDecide := errors.AsType[*durable.RefusalError](err); isOfDecide {
		return refusal.Err
	}
	return errors.New("no more changes are possible")
}

func showState[State any](db *sqlite.Store, machine durable.Machine[State, Request, Event]) http.Handler {
	host := durable.NewHost(db, machine, nil)
	return show(func(r *http.Request) (any, error) {
		state, _, err := host.State(r.Context(), machine.IDPrefix+r.PathValue("id"))
		return state, err
	})
}

// A change is one line of a history.
type change struct {
	Position uint64
	Type     string
	Event    Event
}

func showHistory[State any](db *sqlite.Store, machine durable.Machine[State, Request, Event]) http.Handler {
	return show(func(r *http.Request) (any, error) {
		owner := machine.IDPrefix + r.PathValue("id")
		var changes []change
		for record, err := range durable.History(r.Context(), db, owner, 0) {
			if err != nil {
				return nil, err
			}
			event, err := machine.Decode(owner, record)
			if err != nil {
				return nil, err
			}
			changes = append(changes, change{record.Position, reflect.TypeOf(event).Name(), event})
		}
		return changes, nil
	})
}

// show answers with the JSON of what read returns.
func show(read func(r *http.Request) (any, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		result, err := read(r)
		_, isUnknown := errors.AsType[*durable.UnknownOwnerError](err)
		switch {
		case isUnknown, errors.Is(err, countersign.ErrMalformed): // no owner can have such an id
			http.NotFound(w, r)
		case err != nil:
			log.Print(r.Pattern, ": ", err)
			http.Error(w, "try again", http.StatusServiceUnavailable)
		default:
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(result) // the client has gone
		}
	})
}

package storetest

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/netfault"
)

// rowOutageCases belong to the groups that cut connections and kill the server, which authors run on a server of their own.
var rowOutageCases = []Case{
	{Group: "wire", Name: "each_message_of_a_handler_with_rows_lost", Needs: []Need{NeedWire, NeedRows, NeedAnswers}, Run: loseEachMessageOfRows},
	{Group: "kill", Name: "rows_and_answers_survive_together", Needs: []Need{NeedKill, NeedRows, NeedAnswers}, Run: killBetweenRows},
}

const (
	causeOfLostMessage = "after a lost connection, the transaction goes on with another one, or is reported as failed although its commit was sent."
	causeOfKill        = "the user's table is less durable than the library's, or the transaction goes on with a new connection after the server is back."
)

// loseEachMessageOfRows loses each message that once.Do and its handler send, and each reply.
func loseEachMessageOfRows(t T, h Harness) {
	w := newWireSession(t, h)
	s := newRowSession(w.db)
	for i, r := range []reaction{returnsErrors, ignoresErrors} {
		w.loseEach(fmt.Sprint("rows-", i), func(name string, _ *netfault.Fault) error {
			m := &rowMessage{way: throughOnceDo, id: name}
			d := s.deliver(t.Context(), w.proxied, m, rowScript{event: "a message on the wire is lost", reaction: r})
			s.verifyAndRepeat(s.actor, m, causeOfLostMessage)
			s.requireAnotherTry(d)
			return d.err
		})
	}
}

// killBetweenRows kills the server after one message is answered, between the rows of the next one. Its handler goes on when the
// server is back.
func killBetweenRows(t T, h Harness) {
	s := newRowSession(newDatabase(t, h))
	answered := s.newMessage(throughOnceDo)
	s.deliverUntilSettled(s.actor, answered)

	var killErr error
	interrupted := s.newMessage(throughOnceDo)
	d := s.deliver(t.Context(), s.actor, interrupted, rowScript{event: "the server is killed", at: justAfter(firstRow), reaction: ignoresErrors,
		disturb: func(context.Context, store.Backend) error {
			killErr = h.Kill(t.Context(), s.observer.backend)
			return nil
		},
	})
	if killErr != nil {
		t.Fatalf("Harness.Kill: %v", killErr)
	}
	s.requireDisturbance(d)

	_ = s.db.close() // closing a handle whose server was gone may fail
	s.openHandles()
	s.verifyAndRepeat(s.actor, answered, causeOfKill)
	s.verifyAndRepeat(s.actor, interrupted, causeOfKill)
	s.requireAnotherTry(d)
}

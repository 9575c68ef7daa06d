package rows

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/cases/outages"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/storetest/netfault"
)

// OutageCases belong to the groups that cut connections and kill the server, which authors run on a server of their own.
var OutageCases = []suite.Case{
	{Group: "wire", Name: "each_message_of_a_handler_with_rows_lost", Needs: []suite.Need{suite.NeedWire, suite.NeedRows, suite.NeedAnswers}, Run: loseEachMessageOfRows},
	{Group: "kill", Name: "rows_and_answers_survive_together", Needs: []suite.Need{suite.NeedKill, suite.NeedRows, suite.NeedAnswers}, Run: killBetweenRows},
}

const (
	CauseOfLostMessage = "after a lost connection, the transaction goes on with another one, or is reported as failed although its commit was sent."
	causeOfKill        = "the user's table is less durable than the library's, or the transaction goes on with a new connection after the server is back."
)

// loseEachMessageOfRows loses each message that once.Do and its handler send, and each reply.
func loseEachMessageOfRows(t suite.T, h suite.Harness) {
	w := outages.NewWireSession(t, h)
	s := newRowSession(w.DB)
	for i, r := range []reaction{returnsErrors, ignoresErrors} {
		w.LoseEach(fmt.Sprint("rows-", i), func(name string, _ *netfault.Fault) error {
			m := &rowMessage{way: throughOnceDo, id: name}
			d := s.deliver(t.Context(), w.Proxied, m, rowScript{event: "a message on the wire is lost", reaction: r})
			s.verifyAndRepeat(s.actor, m, CauseOfLostMessage)
			s.requireAnotherTry(d)
			return d.err
		})
	}
}

// killBetweenRows kills the server after one message is answered, between the rows of the next one. Its handler goes on when the
// server is back.
func killBetweenRows(t suite.T, h suite.Harness) {
	s := newRowSession(session.NewDatabase(t, h))
	answered := s.newMessage(throughOnceDo)
	s.deliverUntilSettled(s.actor, answered)

	var killErr error
	interrupted := s.newMessage(throughOnceDo)
	d := s.deliver(t.Context(), s.actor, interrupted, rowScript{event: "the server is killed", at: justAfter(firstRow), reaction: ignoresErrors,
		disturb: func(context.Context, store.Backend) error {
			killErr = h.Kill(t.Context(), s.observer.Backend)
			return nil
		},
	})
	if killErr != nil {
		t.Fatalf("Harness.Kill: %v", killErr)
	}
	s.requireDisturbance(d)

	_ = s.db.Close() // closing a handle whose server was gone may fail
	s.openHandles()
	s.verifyAndRepeat(s.actor, answered, causeOfKill)
	s.verifyAndRepeat(s.actor, interrupted, causeOfKill)
	s.requireAnotherTry(d)
}

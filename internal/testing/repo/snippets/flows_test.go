package snippets_test

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

type ChatMessage struct {
	ID, Customer string
	SentAt       time.Time
}

type Conversation struct{ LastID string } // of the last message; empty after a summary

var (
	Chat = flow.Define[Conversation, struct{}]("chat", flow.Options{})
	Said = flow.NewSignal[ChatMessage]("said")
)

func signalWithStart(ctx context.Context, db once.Database[*sqlite.Tx], m ChatMessage) error {
	message := once.Message{Handler: "chat", ID: m.ID, PublishedAt: m.SentAt}
	_, err := once.Do(ctx, db, message, func(ctx context.Context, tx *sqlite.Tx) (bool, error) {
		options := &occurrence.RecordOptions{UniqueKey: m.Customer, UntilEnded: true, DataSubject: m.Customer}
		ref, err := Chat.Start(ctx, tx, Conversation{}, options)
		if err != nil {
			return false, err
		}
		return true, Said.Send(ctx, tx, ref, m)
	})
	return err
}

func handleChats(worker *occurrence.Worker, bot chatBot) {
	Chat.Handle(worker, func(f *flow.Run, c Conversation) (struct{}, error) {
		timeout := 24 * time.Hour
		if c.LastID == "" {
			timeout = 0 // nothing to summarise, so wait for ever
		}
		m, err := Said.Await(f, "message", timeout)
		switch {
		case err == nil:
			_, err = flow.Step(f, "answer", bot.answer(m))
		case errors.Is(err, flow.ErrTimeout):
			_, err = flow.Step(f, "summary", bot.summarise(c.LastID))
		}
		if err != nil {
			return struct{}{}, err
		}
		return Chat.Continue(f, Conversation{LastID: m.ID})
	})
}

package flow_test

import (
	"context"
	"errors"
	"fmt"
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

// signalWithStart sends a message to its customer's chat, and starts that in the same transaction if there is none.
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

// A chatBot makes its idempotency keys from the ids of messages, which a restore doesn't change.
type chatBot struct{ send func(text, key string) }

func (b chatBot) answer(m ChatMessage) func(context.Context, string) (struct{}, error) {
	return b.post("answer "+m.ID, "answer/"+m.ID)
}

func (b chatBot) summarise(lastID string) func(context.Context, string) (struct{}, error) {
	return b.post("summary", "summary/"+lastID)
}

func (b chatBot) post(text, key string) func(context.Context, string) (struct{}, error) {
	return func(context.Context, string) (struct{}, error) {
		b.send(text, key)
		return struct{}{}, nil
	}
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

// The first message starts the chat. A flow that ends leaves the signals of its last moments unread, so this one never
// ends. After an idle day, it writes a summary and calls Continue, which keeps unread signals. An idle flow occupies no
// worker, and stays in the database until you cancel it or erase its customer.
func Example_signalWithStart() {
	ctx := context.Background()
	db, remove := openShop(ctx)
	defer remove()
	worker := newQuietWorker(db)
	handleChats(worker, chatBot{func(text, _ string) { fmt.Println(text) }})

	for _, id := range []string{"1", "2"} {
		panicOn(signalWithStart(ctx, db, ChatMessage{ID: id, Customer: "ann", SentAt: time.Now()}))
		runDueFlows(ctx, worker)
	}
	// Output:
	// answer 1
	// answer 2
}

package snippets_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A chatBot makes its idempotency keys from the ids of messages.
type chatBot struct{ books *recipe.Books }

func (b chatBot) answer(m ChatMessage) func(context.Context, string) (struct{}, error) {
	return b.post("answer "+m.ID, "answer/"+m.ID)
}

func (b chatBot) summarise(lastID string) func(context.Context, string) (struct{}, error) {
	return b.post("summary", "summary/"+lastID)
}

func (b chatBot) post(entry, key string) func(context.Context, string) (struct{}, error) {
	return func(context.Context, string) (struct{}, error) {
		b.books.AddOnce(entry, key)
		return struct{}{}, nil
	}
}

func chatMessage(id string) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
		return retryUnlessSettled(signalWithStart(ctx, p.DB, ChatMessage{ID: id, Customer: "ann", SentAt: sentAt}))
	}
}

// The second and third messages arrive after the idle day, before a worker has seen that.
func newChatRecipe() recipe.Recipe {
	return recipe.Recipe{
		Deploy: func(p *recipe.Process) error {
			handleChats(p.Service.Worker, chatBot{p.Books})
			return nil
		},
		Old: func(*recipe.Process) error { return nil }, // sends, but has no handler yet
		Steps: []recipe.Step{
			recipe.At(0, chatMessage("1")),
			recipe.At(2*recipe.Day, chatMessage("2"), chatMessage("3")),
			recipe.At(4 * recipe.Day),
			recipe.At(6*recipe.Day, chatMessage("4")),
		},
		Want: []string{"answer 1", "summary", "answer 2", "answer 3", "summary", "answer 4"},
	}
}

func TestRecipeSignalWithStart(t *testing.T) { newChatRecipe().Check(t) }

func TestRecipeMistakeSignalledFlowEnds(t *testing.T) {
	r := newChatRecipe()
	r.Deploy = func(p *recipe.Process) error {
		bot := chatBot{p.Books}
		Chat.Handle(p.Service.Worker, func(f *flow.Run, c Conversation) (struct{}, error) {
			m, err := Said.Await(f, "message", recipe.Day)
			if errors.Is(err, flow.ErrTimeout) {
				return flow.Step(f, "summary", bot.summarise(c.LastID))
			}
			if err == nil {
				_, err = flow.Step(f, "answer", bot.answer(m))
			}
			if err != nil {
				return struct{}{}, err
			}
			return Chat.Continue(f, Conversation{LastID: m.ID})
		})
		return nil
	}
	r.Expect(t, recipe.Retention, "missing: answer 2", "missing: answer 3", "missing: summary")
}

// The chat never ends, so retention never deletes it.
func TestChatIsErasedWithItsCustomer(t *testing.T) {
	ctx := t.Context()
	test := sqlitetest.New(t)
	db := test.Open()
	require.NoError(t, signalWithStart(ctx, db, ChatMessage{ID: "1", Customer: "ann", SentAt: test.Now()}))
	_, err := Chat.Find(ctx, db, "ann", nil)
	require.NoError(t, err)

	_, err = ops.EraseDataSubject(ctx, db, ops.Decision{Operator: "bob", Reason: "request 17"}, "ann", nil)
	require.NoError(t, err)
	_, err = Chat.Find(ctx, db, "ann", nil)
	assert.ErrorAs(t, err, new(*flow.UnknownError))
}

//go:build releases

package flow_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
)

func botOf(p *recipe.Process) chatBot {
	return chatBot{func(text, key string) { p.Books.AddOnce(text, key) }}
}

func chatMessage(id string) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, sentAt time.Time) error {
		err := signalWithStart(ctx, p.DB, ChatMessage{ID: id, Customer: "ann", SentAt: sentAt})
		if once.AckSafe(err) || once.IsDeadLetter(err) {
			return nil
		}
		return err
	}
}

// The second and third messages arrive after the idle day, before a worker has seen that.
func newChatRecipe() recipe.Recipe {
	return recipe.Recipe{
		Deploy: func(p *recipe.Process) error {
			handleChats(p.Service.Worker, botOf(p))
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

func TestRecipeSignalWithStart(t *testing.T) {
	tier.Slow(t)
	checkSample(t, newChatRecipe(), recipe.Retention, recipe.PostgresRace, recipe.Rollout)
}

func TestRecipeMistakeSignalledFlowEnds(t *testing.T) {
	tier.Slow(t)
	r := newChatRecipe()
	r.Deploy = func(p *recipe.Process) error {
		bot := botOf(p)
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

package snippets_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A ModelReply is either the model's answer, or a query for the search tool.
type ModelReply struct{ Answer, Query string }

var (
	Research    = flow.Define[string, string]("research", flow.Options{})
	ErrNoAnswer = flow.NewError("no answer after ten turns")
)

func research(f *flow.Run, prompt string) (string, error) {
	messages := []string{prompt}
	for turn := range 10 {
		reply, err := flow.Step(f, fmt.Sprint("ask-", turn), func(context.Context, string) (ModelReply, error) {
			return askModel(messages), nil
		})
		if err != nil || reply.Query == "" {
			return reply.Answer, err
		}
		found, err := flow.Step(f, fmt.Sprint("search-", turn), func(context.Context, string) (string, error) {
			return "3 results for " + reply.Query, nil // call your tool here
		})
		if err != nil {
			return "", err
		}
		messages = append(messages, reply.Query, found)
	}
	return "", ErrNoAnswer
}

// askModel stands in for your provider's SDK. It searches once, and then answers.
func askModel(messages []string) ModelReply {
	if len(messages) == 1 {
		return ModelReply{Query: messages[0]}
	}
	return ModelReply{Answer: "I found " + messages[len(messages)-1]}
}

func TestAgentSearchesAndAnswers(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	service := app.New(db, app.Options{})
	Research.Handle(service.Worker, research)
	_, err := Research.Start(t.Context(), db, "sagas", &occurrence.RecordOptions{ID: "question-1"})
	require.NoError(t, err)

	test.FinishFlows(service.Worker)
	answer, err := Research.Ref("question-1").Wait(t.Context(), db)
	require.NoError(t, err)
	assert.Equal(t, "I found 3 results for sagas", answer)
}

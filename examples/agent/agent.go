package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"regexp"
	"slices"

	"github.com/countersign/countersign/flow"
)

// A Task is the input of an agent's turn. The conversation is in the table transcript, so the input stays small.
type Task struct {
	Turn   int // how many turns have begun
	Budget int // in cents; the agent begins no turn once it has spent that much
	Spent  int
}

// A Turn is one answer of the model, with the tool calls that follow it. Run is the id of the agent's flow.
type Turn struct {
	Run    string
	Number int
}

var (
	agent    = flow.Define[Task, string]("agent", flow.Options{})
	question = flow.Define[Turn, Answer]("question", callsModel)

	errOverBudget = flow.NewError("the budget is used up")
)

// handleAgent runs one turn in each round.
func (s *service) handleAgent(f *flow.Run, task Task) (string, error) {
	task.Turn++
	turn := Turn{Run: f.ID(), Number: task.Turn}
	if _, err := flow.Tx(f, s.db, "begin", turn.begin, flow.UndoTx(markStopped)); err != nil {
		return "", err
	}
	if task.Spent >= task.Budget {
		return "", errOverBudget
	}
	asked, err := question.StartChild(f, "ask", turn)
	if err != nil {
		return "", err
	}
	answer, err := asked.Wait(f, "answer")
	if err != nil {
		return "", err
	}
	if len(answer.Calls) == 0 {
		_, err := flow.Tx(f, s.db, "finish", turn.markDone, flow.Irreversible)
		return answer.Text, err
	}
	if err := s.runTools(f, answer.Calls); err != nil {
		return "", err
	}
	task.Spent += answer.Cents
	return agent.Continue(f, task)
}

// handleQuestion asks the model. It is a flow of its own, so that the model's limit holds up no approval and no tool.
func (s *service) handleQuestion(f *flow.Run, turn Turn) (Answer, error) {
	answer, err := flow.Step(f, "ask", func(ctx context.Context, _ string) (Answer, error) {
		messages, err := s.readMessages(ctx, turn.Run, 0, turn.Number-1) // a real agent also summarises old turns
		if err != nil {
			return Answer{}, err
		}
		answer, err := s.api.ask(ctx, messages, s.draftWriter(ctx, turn))
		for i, call := range answer.Calls {
			answer.Calls[i].ID = callID(turn, call, answer.Calls[:i])
			answer.Calls[i].NeedsApproval = !slices.Contains(s.harmlessTools, call.Tool)
		}
		return answer, err
	}, flow.Interruptible)
	if err != nil {
		return Answer{}, err
	}
	_, err = flow.Tx(f, s.db, "save", turn.saveAnswer(answer))
	return answer, err
}

// callID derives a call's id from its content. After a restore, the model can answer a turn differently. The same call
// must then keep its idempotency key, and another call must inherit neither that key nor its approval.
//
// The id begins with the tool, so that the console shows what an approval is for. It is stored with the model's answer,
// so a deployment that changes its format renames no approval for which an agent waits.
func callID(turn Turn, call Call, earlier []Call) string {
	repeats := 0
	for _, other := range earlier {
		if other.Tool == call.Tool && other.Input == call.Input {
			repeats++
		}
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %q %q %d", turn.Number, call.Tool, call.Input, repeats))
	return fmt.Sprintf("%.40s-%x", unsafeInID.ReplaceAllString(call.Tool, "_"), sum[:16])
}

// unsafeInID matches what must not get from the model into a step's name or a URL.
var unsafeInID = regexp.MustCompile(`[^A-Za-z0-9_-]`)

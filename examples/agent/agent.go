package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
)

const turnsPerRound = 10

// A Task is the input of each round: all that the agent must remember.
type Task struct {
	Messages []Message
	Budget   int // in cents; the agent begins no turn once it has spent that much
	Spent    int
	Turn     int
}

// Progress is the agent's status.
type Progress struct {
	Turn, Spent int
	Proposal    string // the tool that waits for an approval, or empty
}

func (t Task) progress(proposal string) Progress {
	return Progress{Turn: t.Turn, Spent: t.Spent, Proposal: proposal}
}

var (
	agent    = flow.Define[Task, string]("agent", flow.Options{Strict: true})
	progress = flow.NewStatus[Progress]()

	errOverBudget = flow.NewError("the budget is used up")
)

// approval returns the signal for one turn. It closes after one answer, so a second click can't approve the next proposal.
func approval(turn int) flow.Signal[bool] { return flow.NewSignal[bool](fmt.Sprint("approval-", turn)) }

func handleAgents(worker *occurrence.Worker, api client) {
	agent.Handle(worker, func(f *flow.Run, task Task) (string, error) {
		for task.Spent < task.Budget {
			task.Turn++
			progress.Set(f, task.progress(""))
			answer, err := flow.Step(f, fmt.Sprint("ask-", task.Turn), api.ask(task.Messages)) // once stored, it is never asked for again
			if err != nil {
				return "", err
			}
			task.Spent += answer.Cents
			progress.Set(f, task.progress(""))
			if answer.Tool == "" {
				return answer.Text, nil
			}

			isAllowed := isHarmless(answer.Tool)
			if !isAllowed {
				progress.Set(f, task.progress(answer.Tool))
				isAllowed, err = approval(task.Turn).AwaitOnly(f, "approval", 24*time.Hour)
				if err != nil && !errors.Is(err, flow.ErrTimeout) { // no answer means no
					return "", err
				}
				progress.Set(f, task.progress(""))
			}
			output := "This was not approved."
			if isAllowed {
				if output, err = flow.Step(f, fmt.Sprint("tool-", task.Turn), api.useTool(answer)); err != nil {
					return "", err
				}
			}

			task.Messages = append(task.Messages, answer.Message, Message{Role: "tool", Text: output})
			if !isHarmless(answer.Tool) || task.Turn%turnsPerRound == 0 {
				return agent.Continue(f, task) // keeps the history short; a real agent also summarises, because an input has at most 1 MiB
			}
		}
		return "", errOverBudget
	})
}

// isHarmless reports whether a tool needs no approval. That is for our code to say, and not for the model.
func isHarmless(tool string) bool { return tool == "read-log" || tool == "save-report" }

package ops

import "github.com/countersign/countersign/ops/model"

// A FlowProgress says how far a flow has come in its current round. See [model.FlowProgress] for the fields.
type FlowProgress = model.FlowProgress

// A FlowStep is a step, a child or an undo of a flow. See [model.FlowStep] for the fields.
type FlowStep = model.FlowStep

// A FlowSignal is a signal that was sent to a flow. See [model.FlowSignal] for the fields.
type FlowSignal = model.FlowSignal

// An OpenStep is a step of a flow that can get its outcome from [GiveOutcome]. See [model.OpenStep] for the fields.
type OpenStep = model.OpenStep

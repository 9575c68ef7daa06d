package story

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/record"
)

// Options are ops.ShowOptions.
type Options struct {
	Payloads bool
	Limit    int
}

// A Story is an ops.Story.
type Story struct {
	Items          []record.Item
	Entries        []Entry
	Earlier        int
	Unknown        []string
	OpenSteps      []record.OpenStep
	AwaitedSignals []string
	Verdict        Verdict
	Flows          []FlowProgress
	IsCut          bool
}

// An Entry is an ops.Entry.
type Entry struct {
	At         time.Time
	Subject    countersign.Subject
	What       string
	By         string
	Detail     string
	Payload    []byte
	Stage      string
	Link       countersign.Subject
	Error      string
	Failed     bool
	Planned    bool
	HasPayload bool
	StepLabel  string
	StepDetail string
}

// A Verdict is an ops.Verdict.
type Verdict struct {
	State          string
	Text           string
	Subject        countersign.Subject
	NeedsAttention bool
}

// A FlowProgress is an ops.FlowProgress.
type FlowProgress struct {
	Subject                countersign.Subject
	WaitsFor               string
	Steps, Children, Undos []FlowStep
	Signals                []FlowSignal
	Earlier                int

	Round                   int
	BeganAt, StatusAt       time.Time
	Input, Status           []byte
	IsOvertaken             bool
	Previous, OlderChildren []FlowStep
	Older                   int
}

// A FlowStep is an ops.FlowStep.
type FlowStep struct {
	Name, Kind                         string
	Round                              int
	State, Detail                      string
	At, Until                          time.Time
	Of, Winner                         string
	Attempts                           int
	By                                 string
	Link                               countersign.Subject
	HasUndo, IsIrreversible, IsClosing bool
	MoreAttempts                       bool
}

// A FlowSignal is an ops.FlowSignal.
type FlowSignal struct {
	Name        string
	At          time.Time
	TakenBy     string
	IsUnread    bool
	DismissedBy string

	IsCarriedOver, IsOverlooked bool
}

// Read returns the story of one record: see ops.Show.
func Read(ctx context.Context, s record.Store, subject countersign.Subject, o Options) (Story, error) {
	v, err := record.NewView(ctx, s)
	if err != nil {
		return Story{}, err
	}
	c := newCollector(v)
	story, err := c.newTeller(o).readStory(ctx, subject)
	if err != nil {
		return Story{}, err
	}
	c.finish(&story, o)
	return story, nil
}

package wire

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
)

// flowUnfinished is the state of a FlowResult without an end.
const flowUnfinished = "unfinished"

// A flowMessage names a flow.
type flowMessage interface {
	GetScope() *pb.Scope
	GetFlow() string
	GetFlowId() string
}

func decodeFlow(m flowMessage) flowstore.Ref {
	return flowstore.Ref{Scope: DecodeScope(m.GetScope()), Name: m.GetFlow(), ID: m.GetFlowId()}
}

// EncodeSignalFlow checks and encodes the request.
func EncodeSignalFlow(r flowstore.Send) (*pb.SignalFlowRequest, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	return &pb.SignalFlowRequest{
		Scope:       EncodeScope(r.Flow.Scope),
		Flow:        r.Flow.Name,
		FlowId:      r.Flow.ID,
		Signal:      r.Name,
		SignalId:    r.ID,
		Payload:     Text(string(r.Value)), // decoding would replace the same bytes
		MayBeUnread: r.MayBeUnread,
	}, nil
}

// DecodeSignalFlow decodes the request.
func DecodeSignalFlow(m *pb.SignalFlowRequest) flowstore.Send {
	return flowstore.Send{
		Flow:        decodeFlow(m),
		Name:        m.GetSignal(),
		ID:          m.GetSignalId(),
		Value:       decodeJSON(m.GetPayload()),
		MayBeUnread: m.GetMayBeUnread(),
	}
}

// DecodeSignalled decodes the result of SignalFlow.
func DecodeSignalled(m *pb.SignalFlowResponse) (isDuplicate bool, err error) {
	var d decoder
	d.required("flow's id", m.GetFlowId())
	return decodedResult(&d, m.GetAlreadySent())
}

// EncodeCancelFlow checks and encodes the request.
func EncodeCancelFlow(r flowstore.Cancel) (*pb.CancelFlowRequest, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	return &pb.CancelFlowRequest{Scope: EncodeScope(r.Flow.Scope), Flow: r.Flow.Name, FlowId: r.Flow.ID, Reason: r.Reason}, nil
}

// DecodeCancelFlow decodes the request. It has no operator.
func DecodeCancelFlow(m *pb.CancelFlowRequest) flowstore.Cancel {
	r := flowstore.Cancel{Flow: decodeFlow(m)}
	r.Reason = m.GetReason()
	return r
}

// DecodeCancelledFlow decodes the result of CancelFlow.
func DecodeCancelledFlow(m *pb.CancelFlowResponse) (id string, err error) {
	var d decoder
	id = d.required("flow's id", m.GetFlowId())
	return decodedResult(&d, id)
}

// EncodeGetFlowStatus checks and encodes the request.
func EncodeGetFlowStatus(flow flowstore.Ref) (*pb.GetFlowStatusRequest, error) {
	if err := flow.Check(); err != nil {
		return nil, err
	}
	return &pb.GetFlowStatusRequest{Scope: EncodeScope(flow.Scope), Flow: flow.Name, FlowId: flow.ID}, nil
}

// DecodeGetFlowStatus decodes the request.
func DecodeGetFlowStatus(m *pb.GetFlowStatusRequest) flowstore.Ref { return decodeFlow(m) }

// EncodeFlowStatus encodes the result of GetFlowStatus. status can be nil.
func EncodeFlowStatus(flow flowstore.Ref, status *flowstore.Status) *pb.FlowStatus {
	m := &pb.FlowStatus{FlowId: flow.ID}
	if status != nil {
		m.Status = string(status.Value)
	}
	return m
}

// DecodeFlowStatus returns nil if the flow has no status.
func DecodeFlowStatus(m *pb.FlowStatus) (*flowstore.Status, error) {
	var d decoder
	d.required("flow's id", m.GetFlowId())
	var status *flowstore.Status
	if m.GetStatus() != "" {
		status = &flowstore.Status{Value: decodeJSON(m.GetStatus())}
	}
	return decodedResult(&d, status)
}

// EncodeGetFlowState checks and encodes the request.
func EncodeGetFlowState(flow flowstore.Ref) (*pb.GetFlowStateRequest, error) {
	if err := flow.Check(); err != nil {
		return nil, err
	}
	return &pb.GetFlowStateRequest{Scope: EncodeScope(flow.Scope), Flow: flow.Name, FlowId: flow.ID}, nil
}

// DecodeGetFlowState decodes the request.
func DecodeGetFlowState(m *pb.GetFlowStateRequest) flowstore.Ref { return decodeFlow(m) }

// EncodeFlowState encodes the result of GetFlowState.
func EncodeFlowState(report flowstore.StateReport) *pb.FlowState {
	return &pb.FlowState{State: string(report.State), Reason: report.Reason}
}

// DecodeFlowState decodes the result of GetFlowState.
func DecodeFlowState(m *pb.FlowState) (flowstore.StateReport, error) {
	var d decoder
	report := flowstore.StateReport{State: flowstore.State(d.required("state", m.GetState())), Reason: m.GetReason()}
	return decodedResult(&d, report)
}

// EncodeGetFlowResult encodes the request for a flow that has passed its check.
func EncodeGetFlowResult(flow flowstore.Ref, wait time.Duration) *pb.GetFlowResultRequest {
	return &pb.GetFlowResultRequest{Scope: EncodeScope(flow.Scope), Flow: flow.Name, FlowId: flow.ID, Wait: EncodeDuration(wait)}
}

// DecodeGetFlowResult decodes the request.
func DecodeGetFlowResult(m *pb.GetFlowResultRequest) (flow flowstore.Ref, wait time.Duration, err error) {
	wait, err = DecodeDuration("wait", m.GetWait())
	if wait < 0 {
		err = &countersign.MalformedError{Field: "wait", Reason: "is negative"}
	}
	return decodeFlow(m), wait, err
}

// EncodeFlowResult encodes the result of GetFlowResult. end is nil if the flow has not ended.
func EncodeFlowResult(end *flowstore.End) *pb.FlowResult {
	if end == nil {
		return &pb.FlowResult{State: flowUnfinished}
	}
	m := &pb.FlowResult{State: string(end.State), Result: string(end.Result)}
	if end.Failure != nil {
		m.Error = end.Failure.Text
		m.ErrorNames = end.Failure.Names
	}
	return m
}

// DecodeFlowResult returns nil if the flow has not ended.
func DecodeFlowResult(m *pb.FlowResult) (*flowstore.End, error) {
	var d decoder
	end := &flowstore.End{State: flowstore.State(d.required("state", m.GetState()))}
	switch end.State {
	case flowUnfinished:
		end = nil
	case flowstore.Completed:
		end.Result = decodeJSON(m.GetResult())
	default:
		end.Failure = &flowstore.Failure{Text: m.GetError(), Names: m.GetErrorNames()}
	}
	return decodedResult(&d, end)
}

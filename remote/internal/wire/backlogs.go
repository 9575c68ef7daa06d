package wire

import (
	"github.com/countersign/countersign/internal/jobhost"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
)

// EncodeBacklogs returns the messages of what a claim has left.
func EncodeBacklogs(left []jobhost.Backlog) []*pb.Backlog {
	return convertAll(left, func(b jobhost.Backlog) *pb.Backlog {
		return &pb.Backlog{Scope: EncodeScope(b.Scope), Trigger: b.Trigger, Jobs: narrow(b.Jobs), NextAt: EncodeTime(b.NextAt), Wait: EncodeDuration(b.Wait)}
	})
}

// DecodeBacklogs is the inverse of [EncodeBacklogs].
func DecodeBacklogs(messages []*pb.Backlog) ([]jobhost.Backlog, error) {
	d := &decoder{}
	left := convertAll(messages, func(m *pb.Backlog) jobhost.Backlog {
		return jobhost.Backlog{
			Scope:   DecodeScope(m.GetScope()),
			Trigger: m.GetTrigger(),
			Jobs:    int(m.GetJobs()),
			NextAt:  d.time("backlog's next at", m.GetNextAt()),
			Wait:    d.duration("backlog's wait", m.GetWait()),
		}
	})
	return decodedResult(d, left)
}

package wire

import (
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/countersign/countersign/eventlog"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
)

// Newer versions of nginx pass on only 4 KiB of trailers. Those have the message percent-encoded, at up to three times its size, and
// the message and the detail in base64. Both 3 × 512 + (512 + 1,200) × 4 / 3 and 3 × 128 + (128 + 2,450) × 4 / 3 are about 3,820
// bytes. The rest is for the names and the other trailers.
const (
	maxMessageBytes        = 512
	shortTrailerErrorBytes = 1_200 // a longer detail in trailers has a short message
	shortMessageBytes      = 128
	maxTrailerErrorBytes   = 2_450   // holds a lost lease with the longest names
	maxBodyErrorBytes      = 3 << 20 // of all errors in one response
	minErrorBytes          = 3_000   // holds each error that has no list, with the longest names
)

// fitError makes the texts of m valid UTF-8, and cuts it to limit bytes. It drops the last violations first.
// If one alone is too large, it cuts the longest texts.
func fitError(m *pb.Error, limit int) {
	rewriteTexts(m.ProtoReflect(), Text)
	m.Message = cutText(m.GetMessage(), maxMessageBytes)
	if proto.Size(m) <= limit {
		return
	}
	dropViolations(m, limit)
	for longest := limit; proto.Size(m) > limit; longest = longest * 3 / 4 {
		rewriteTexts(m.ProtoReflect(), func(text string) string { return cutText(text, longest) })
	}
}

func dropViolations(m *pb.Error, limit int) {
	switch details := m.GetDetails().(type) {
	case *pb.Error_PayloadInvalid_:
		keepFirst(m, &details.PayloadInvalid.Violations, limit)
	case *pb.Error_Violations_:
		dropEventViolations(m, &details.Violations.Violations, limit)
	case *pb.Error_ScopesViolated_:
		keepFirst(m, &details.ScopesViolated.Violations, limit)
		scope := details.ScopesViolated.GetViolations()[0].GetScope()
		for len(scope.GetEventTypes()) > 1 && proto.Size(m) > limit {
			scope.EventTypes = scope.EventTypes[:len(scope.EventTypes)-1]
		}
	}
}

// dropEventViolations also keeps the first violation of a schema, because receipt.RefusesDelivery looks for one.
func dropEventViolations(m *pb.Error, list *[]*pb.Error_EventViolation, limit int) {
	all := *list
	keepFirst(m, list, limit)
	i := slices.IndexFunc(all, func(v *pb.Error_EventViolation) bool { return v.GetKind() == string(eventlog.SchemaViolation) })
	if i >= len(*list) {
		ofSchema := all[i]
		keepFirst(m, list, limit-sizeInList(ofSchema))
		*list = append(*list, ofSchema)
	}
}

// keepFirst shortens a list in m until m has at most limit bytes, or the list has one item.
func keepFirst[Item proto.Message](m *pb.Error, list *[]Item, limit int) {
	excess := proto.Size(m) - limit
	for excess > 0 && len(*list) > 1 {
		last := len(*list) - 1
		excess -= sizeInList((*list)[last])
		*list = (*list)[:last]
	}
}

// sizeInList counts the tag and the length of an item, too.
func sizeInList(item proto.Message) int { return 1 + protowire.SizeBytes(proto.Size(item)) }

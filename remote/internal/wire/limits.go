package wire

import (
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
)

// EncodeConfigureLimitKey checks and encodes the request.
func EncodeConfigureLimitKey(r occurrence.ConfigureLimitKey) (*pb.ConfigureLimitKeyRequest, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	return &pb.ConfigureLimitKeyRequest{
		EventStore:  r.EventStore,
		Limit:       r.Limit,
		Key:         r.Key,
		Concurrency: narrow(r.Concurrency),
		RateLimit:   encodeRateLimit(r.RateLimit),
	}, nil
}

// DecodeConfigureLimitKey decodes the request.
func DecodeConfigureLimitKey(m *pb.ConfigureLimitKeyRequest) (occurrence.ConfigureLimitKey, error) {
	var d decoder
	r := occurrence.ConfigureLimitKey{
		EventStore:  m.GetEventStore(), // the store tells an empty one from the default
		Limit:       m.GetLimit(),
		Key:         m.GetKey(),
		Concurrency: int(m.GetConcurrency()),
		RateLimit:   d.rateLimit(m.GetRateLimit()),
	}
	return r, d.err
}

// DecodeConfiguredKey decodes the result of ConfigureLimitKey.
func DecodeConfiguredKey(m *pb.ConfigureLimitKeyResponse) (string, error) {
	var d decoder
	key := d.required("key", m.GetKey())
	return decodedResult(&d, key)
}

func encodeLimitList(limits []occurrence.LimitDefinition) *pb.LimitList {
	return &pb.LimitList{Items: convertAll(limits, encodeLimit)}
}

func (d *decoder) limitList(m *pb.LimitList) []occurrence.LimitDefinition {
	return notNil(convertAll(m.GetItems(), d.limit))
}

func encodeLimit(l occurrence.LimitDefinition) *pb.LimitDefinition {
	return &pb.LimitDefinition{Name: l.Name, Concurrency: narrow(l.Concurrency), RateLimit: encodeRateLimit(l.RateLimit), PerKey: l.PerKey}
}

func (d *decoder) limit(m *pb.LimitDefinition) occurrence.LimitDefinition {
	options := occurrence.LimitOptions{Concurrency: int(m.GetConcurrency()), RateLimit: d.rateLimit(m.GetRateLimit()), PerKey: m.GetPerKey()}
	return occurrence.LimitDefinition{Name: m.GetName(), LimitOptions: options}
}

func encodeRateLimit(rate occurrence.RateLimit) *pb.RateLimit {
	if rate == (occurrence.RateLimit{}) {
		return nil
	}
	return &pb.RateLimit{Count: narrow(rate.Count), Period: EncodeDuration(rate.Period), Burst: narrow(rate.Burst)}
}

func (d *decoder) rateLimit(m *pb.RateLimit) occurrence.RateLimit {
	return occurrence.RateLimit{Count: int(m.GetCount()), Period: d.duration("rate limit's period", m.GetPeriod()), Burst: int(m.GetBurst())}
}

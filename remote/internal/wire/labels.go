package wire

import "github.com/countersign/countersign/internal/datasubject"

// EncodeLabel returns the two parts in which a label crosses the network: a field of each record for the data subject,
// and a header for the inherited tenant.
func EncodeLabel(l datasubject.Label) (dataSubject, tenantHash string) {
	if l.Subject == "" {
		return "", l.Tenant
	}
	return l.Text(), l.Tenant
}

package results

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/storetest/internal/sample"
)

// compareTenantsOfOwners sends each request that can name a tenant for the owner's tenant, for others and for none.
func compareTenantsOfOwners(p *Pair) {
	if !p.keepsLabels() {
		p.Logf("not run; a store that does not show package engine may ignore the tenants of owners")
		return
	}
	alp := countersign.Namespace{EventStore: "hotels", Name: "alp"}
	others := []countersign.Namespace{{EventStore: "hotels", Name: "sea"}, {EventStore: "shops", Name: "alp"}}
	created, committed := sample.LongOwner("created"), sample.LongOwner("committed")
	create := func(owner string, tenant countersign.Namespace) durable.CreateOwner {
		return durable.CreateOwner{Owner: owner, Mode: durable.EventHistory, Fence: inexact, Tenant: tenant}
	}
	commit := func(owner string, position uint64, id string, tenant countersign.Namespace) durable.Commit {
		c := fullCommit(owner, position, id)
		c.Effects, c.Label = nil, &durable.OwnerLabel{Tenant: tenant}
		return c
	}
	p.write("CreateOwner", create(created, alp))
	p.write("CommitOwner", commit(committed, 0, "a", alp))
	for _, other := range others {
		p.refuse("CommitOwner", commit(created, 0, "a", other))
		p.refuse("CommitOwner", commit(committed, 0, "a", other)) // it is no duplicate
		p.refuse("CreateOwner", create(committed, other))
		p.refuse("AdvanceFence", durable.AdvanceFence{Owner: committed, Fence: inexact + 2, Tenant: other})
	}
	p.write("CommitOwner", commit(committed, 2, "b", countersign.Namespace{}))
	p.writeTwice("CommitOwner", commit(committed, 4, "c", alp))
	p.write("AdvanceFence", durable.AdvanceFence{Owner: committed, Fence: inexact + 2, Tenant: alp})
	for _, tenant := range append(others, alp, countersign.Namespace{}) {
		p.read("LoadOwner", durable.LoadOwner{Owner: committed, Parts: &durable.Parts{State: true}, Tenant: tenant})
	}
}

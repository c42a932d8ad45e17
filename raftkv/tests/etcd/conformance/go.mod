module raftkv/conformance

go 1.26.0

require (
	go.etcd.io/etcd/client/v3 v3.7.4
	go.etcd.io/etcd/server/v3 v3.7.4
	go.etcd.io/etcd/tests/v3 v3.7.4
	k8s.io/apiserver v0.37.3
)

require raftkv/testbed v0.0.0

replace raftkv/testbed => ../../../../testbed

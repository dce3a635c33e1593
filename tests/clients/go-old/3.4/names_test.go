package old

import clientv3 "go.etcd.io/etcd/clientv3"

type (
	etcdClient = clientv3.Client
	config     = clientv3.Config
)

var (
	newClient  = clientv3.New
	withPrefix = clientv3.WithPrefix
)

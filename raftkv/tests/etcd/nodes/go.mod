module raftkv/nodes

go 1.26.0

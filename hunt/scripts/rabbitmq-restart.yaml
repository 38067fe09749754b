# RabbitMQ 4.1.3 forgets queues: a node dies, later the others die, and all start again. To repeat it:
#
#   pip install pika
#   micromamba create -p $PWD/rabbitmq-4.1.3 -c conda-forge rabbitmq-server=4.1.3
#   sunder run --client rabbitmq_new_queues.py --config rabbitmq-restart.yaml --option release=$PWD/rabbitmq-4.1.3
nodes: 3
time: 40s
rate: 20
workload: queue
faults:
  - {at: 5s, fault: kill, nodes: n3}  # n3 has the smallest address
  - {at: 22s, fault: kill, nodes: [n1, n2]}
  - {at: 26s, fault: restart, nodes: all}

# RabbitMQ 4.1.3. To repeat the hunt:
#
#   pip install pika
#   micromamba create -p $PWD/rabbitmq-4.1.3 -c conda-forge rabbitmq-server=4.1.3
#   sunder campaign rabbitmq.yaml --plugin rabbitmq4.py --option release=$PWD/rabbitmq-4.1.3
name: hunt-rabbitmq
workers: 1
retries: 0
defaults: {nodes: 3, time: 60s}
systems: rabbitmq4
workloads: queue
nemeses: [partition, [kill, pause], [membership, kill], power]
seeds: 2

# Tests the service level rules: `promtool test rules deploy/alerts.test.yml`.
rule_files: [alerts.yml]

tests:
  # Node a fails 8 of 1,000 requests per minute and restarts after 30 minutes. Node b fails none.
  - interval: 1m
    input_series:
      - { series: 'nethical_slo_events_total{instance="a",tenant="bank",objective="availability"}', values: 0+1000x30 1000+1000x29 }
      - { series: 'nethical_slo_violations_total{instance="a",tenant="bank",objective="availability"}', values: 0+8x30 8+8x29 }
      - { series: 'nethical_slo_events_total{instance="b",tenant="bank",objective="availability"}', values: 0+1000x60 }
      - { series: 'nethical_slo_violations_total{instance="b",tenant="bank",objective="availability"}', values: 0x60 }
      - { series: 'nethical_slo_budget_ratio{instance="a",tenant="bank",objective="availability"}', values: 0.001x30 }
    promql_expr_test:
      - expr: round(nethical:slo_burn_rate:30d, 0.25)
        eval_time: 1h
        exp_samples: [{ labels: '{tenant="bank",objective="availability"}', value: 4 }]
      - expr: count(ALERTS{alertname="NethicalSlaBreached",alertstate="firing"})
        eval_time: 1h
        exp_samples: [{ labels: "{}", value: 1 }]
